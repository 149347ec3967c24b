// One directory of keys, with the path that leads to it.

import { each, h } from './dom.js';
import { ago, many, size } from './words.js';

/**
 * @param {import('./app.js').App} app
 * @param {string} kind the `show` prefix for a key in this list
 * @param {string} command the command that lists all keys
 */
export function directory(app, kind, command) {
  const path = h('p.path');
  const list = h('ul.keys');
  const more = h('p.quiet', { hidden: true }, 'This list is truncated. ', h('code', {}, command), ' shows all keys.');

  /** @param {string} prefix @param {{folders: any[], keys: any[], more: boolean}} found */
  function draw(prefix, found) {
    const parts = prefix.split('/').slice(0, -1);
    each(
      path,
      [['all keys', ''], ...parts.map((part, index) => [part, `${parts.slice(0, index + 1).join('/')}/`])],
      ([, to]) => to,
      String,
      ([name, to]) => h('span', {}, to && ' / ', h('a', { href: app.href({ prefix: to }) }, name)),
    );
    more.hidden = !found.more;
    each(
      list,
      [...found.folders, ...found.keys],
      (it) => it.name ?? it.key,
      JSON.stringify,
      (it) =>
        it.name
          ? h(
              'li',
              {},
              h('a', { href: app.href({ prefix: it.name }) }, it.name.slice(prefix.length)),
              h('span.quiet', {}, it.keys == null ? '' : many(it.keys, 'key')),
            )
          : h(
              'li',
              {},
              h('a', { href: app.href({ show: `${kind}/${it.key}` }) }, it.key.slice(prefix.length) || it.key),
              h('span.quiet', {}, size(it.bytes)),
              it.at != null && h('span.quiet', {}, ago(app.model.now() - it.at)),
            ),
    );
  }

  return { element: h('div', {}, path, list, more), draw };
}

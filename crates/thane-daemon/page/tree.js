// The keys of one key space as a tree. A directory is fetched when it is opened.

import { each, h, say } from './dom.js';
import { ago, many, size } from './words.js';

/**
 * @param {import('./app.js').App} app
 * @param {string} kind the `show` prefix for a key in this tree
 * @param {string} command the command that lists all keys
 * @param {(prefix: string) => Promise<any>} fetchList returns the contents of a directory, or nothing if they are unavailable
 */
export function tree(app, kind, command, fetchList) {
  const create = h('button.quiet', { type: 'button', hidden: true, onclick: () => app.go({ show: `new/${kind}/${base()}` }) }, 'New key');
  const list = h('ul.keys');
  const empty = h('p.quiet');
  const open = new Set();
  /** The contents of each directory that is visible. */
  let lists = new Map();
  let [round, revealed, opened] = [0, '', ''];

  /** The directory in which a new key starts. */
  const base = () => (lists.has(opened) ? opened : app.prefix);

  async function refresh() {
    const [own, root, found] = [++round, app.prefix, new Map()];
    const load = async (prefix) => {
      const contents = await fetchList(prefix);
      if (!contents) return;
      found.set(prefix, contents);
      await Promise.all(contents.folders.filter(({ name }) => open.has(name)).map(({ name }) => load(name)));
    };
    await load(root);
    if (own !== round) return;
    lists = found;
    create.hidden = !lists.get(root)?.may_write;
    draw();
  }

  function toggle(name) {
    if (!open.delete(name)) open.add((opened = name));
    draw();
    refresh();
  }

  /** Flattens the open directories into rows. */
  function* rows(prefix, depth) {
    const found = lists.get(prefix);
    if (!found) return;
    // A filter that ends in the middle of a name does not shorten that name.
    const start = prefix.lastIndexOf('/') + 1;
    for (const { name, keys } of found.folders) {
      yield { id: `d${name}`, depth, folder: name, text: name.slice(start), keys, isOpen: open.has(name) };
      if (open.has(name)) yield* rows(name, depth + 1);
    }
    for (const { key, bytes, at } of found.keys) {
      const age = at == null ? '' : ago(app.model.now() - at);
      yield { id: `k${key}`, depth, key, text: key.slice(start) || key, bytes, age, isChosen: app.chosen(kind) === key };
    }
    if (found.more) yield { id: `m${prefix}`, depth };
  }

  function make(row) {
    const cells = row.folder
      ? [
          h('button', { type: 'button', 'aria-expanded': String(row.isOpen), onclick: () => toggle(row.folder) }, row.text),
          h('span.quiet', {}, row.keys == null ? '' : many(row.keys, 'key')),
        ]
      : row.key
        ? [
            h('a', { href: app.href({ show: `${kind}/${row.key}` }), 'aria-current': row.isChosen && 'true' }, row.text),
            h('span.quiet', {}, [row.age, size(row.bytes)].filter(Boolean).join(' · ')),
          ]
        : [h('span.quiet', {}, 'There are more keys. Enter a longer prefix, or run ', h('code', {}, command), '.')];
    const element = h('li', {}, cells);
    element.style.setProperty('--depth', row.depth);
    return element;
  }

  function draw() {
    const chosen = app.chosen(kind);
    if (chosen !== revealed) {
      revealed = chosen;
      const before = open.size;
      for (const slash of chosen.matchAll(/\//g)) open.add((opened = chosen.slice(0, slash.index + 1)));
      if (open.size > before) refresh();
    }
    const all = [...rows(app.prefix, 0)];
    each(list, all, (row) => row.id, JSON.stringify, make);
    say(empty, all.length || !lists.has(app.prefix) ? '' : app.prefix ? 'No key has this prefix.' : 'There are no keys to show.');
  }

  return { element: h('div', {}, list, empty), create, draw, refresh };
}

// The value of a key. It is fetched only on request, because the store may hold secrets that a passerby should not see.

import { h } from './dom.js';
import { ago, shell } from './words.js';

/** @param {import('./app.js').App} app @param {string} name */
export function aboutKey(app, name) {
  const found = app.detail;
  return { looks: found, make };

  function make() {
    if (!found) return missing(name, found);
    return h(
      'div',
      {},
      h('h2', {}, name),
      h('p.quiet', {}, `written ${ago(app.model.now() - found.at)}`),
      h('pre', {}, found.value),
      found.others.length > 0 && [
        h('h3', {}, 'Concurrent values'),
        found.others.map((other) => h('pre', {}, other)),
        h('p', {}, 'All values are kept until the next write to this key.'),
      ],
      h('p.command', {}, 'Command line: ', h('code', {}, `thane kv get -all ${shell(name)}`)),
    );
  }
}

/** @param {import('./app.js').App} app @param {string} name */
export function aboutConsistentKey(app, name) {
  const found = app.detail;
  return { looks: found, make };

  function make() {
    if (!found) return missing(name, found);
    return h(
      'div',
      {},
      h('h2', {}, name),
      h('p.quiet', {}, `Version ${found.version} in this agent's replica`),
      h('pre', {}, found.value),
      found.session && h('p.command', {}, 'Locked by session ', h('code', {}, found.session)),
      h('p.command', {}, 'Command line: ', h('code', {}, `thane kv -consistent get ${shell(name)}`)),
    );
  }
}

/** @param {string} name @param {null|false|undefined} found */
function missing(name, found) {
  const failed = found === null ? 'Key not found on this agent.' : 'The agent cannot read this key right now.';
  return h('div', {}, h('h2', {}, name), h('p', {}, found === undefined ? 'Loading …' : failed));
}

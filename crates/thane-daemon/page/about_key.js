// The value of a key. It is fetched only on request, because the store may hold secrets that a passerby should not see.

import { h } from './dom.js';
import { deletion, editor } from './edit_key.js';
import { ago, shell } from './words.js';

/** @param {import('./app.js').App} app @param {string} name */
export const aboutKey = (app, name) =>
  about(app, 'key', name, (found) => [
    h('p.quiet', {}, `Written ${ago(app.model.now() - found.at)}`, flags(found)),
    h('pre', {}, found.value),
    found.others.length > 0 && [
      h('h3', {}, 'Concurrent values'),
      found.others.map((other) => h('pre', {}, other)),
      h('p', {}, 'All values are kept until the next write to this key.'),
    ],
  ]);

/** @param {import('./app.js').App} app @param {string} name */
export const aboutConsistentKey = (app, name) =>
  about(app, 'consistent', name, (found) => [
    h('p.quiet', {}, `Version ${found.version} in this agent's replica`, flags(found)),
    h('pre', {}, found.value),
    found.session && h('p.command', {}, 'Locked by session ', h('code', {}, found.session)),
  ]);

/** The form for a new key. @param {import('./app.js').App} app @param {string} place the kind of key, a slash, and a prefix */
export function aboutNewKey(app, place) {
  const [, kind, prefix] = place.match(/^(\w*)\/?(.*)$/s) ?? [];
  if (!app.forms.has(app.show)) app.forms.set(app.show, editor(app, kind, prefix));
  return { looks: null, make: () => h('div', {}, h('h2', {}, kind === 'key' ? 'New key in the store' : 'New consistent key'), app.form()) };
}

const flags = (found) => found.flags !== '0' && `, with the flags ${found.flags}`;

function about(app, kind, name, describe) {
  const [found, form] = [app.detail, app.form()];
  const page = (...parts) => h('div', {}, h('h2', {}, name), parts);
  // An open form is never redrawn, so that a change on the agent does not disturb the user's typing.
  if (form) return { looks: 'form', make: () => page(form) };
  const failed = found === null ? 'Key not found on this agent.' : 'The agent cannot read this key right now.';
  if (!found) return { looks: String(found), make: () => page(h('p', {}, found === undefined ? 'Loading …' : failed)) };

  const button = (text, makeForm) => h('button.quiet', { type: 'button', onclick: () => app.begin(makeForm(app, kind, name, found)) }, text);
  const command = kind === 'key' ? `thane kv -store get -all ${shell(name)}` : `thane kv -consistent get ${shell(name)}`;
  const make = () =>
    page(
      describe(found),
      found.may_write && [
        h('p.actions', {}, !found.fixed && button('Edit', editor), !found.session && button('Delete', deletion)),
        found.fixed && h('p.quiet', {}, `The value cannot be edited here, because ${found.fixed}.`),
      ],
      h('p.command', {}, 'Command line: ', h('code', {}, command)),
    );
  return { looks: found, make };
}

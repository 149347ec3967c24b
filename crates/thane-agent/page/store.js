// The keys of the store, one directory at a time. Values are shown only on request.

import { directory } from './directory.js';
import { h, say } from './dom.js';
import { many, size, span } from './words.js';

/** @param {import('./app.js').App} app */
export function store(app) {
  const { model } = app;
  const summary = h('p');
  const keys = directory(app, 'key', 'thane kv list');
  const element = h('section.list', { 'aria-label': 'Store' }, summary, keys.element);
  let loaded = '';

  async function draw() {
    say(summary, model.store ? sentences(model.store) : 'This agent has no store.');
    keys.element.hidden = !model.store || model.store.freshness === 'loading';
    if (keys.element.hidden) return;
    const { prefix } = app;
    const changed = model.history.findLast((change) => change.kind === 'key')?.number;
    const sign = `${prefix} ${changed} ${model.store?.keys}`;
    if (sign === loaded) return;
    loaded = sign;
    const found = await app.ask(`keys?prefix=${encodeURIComponent(prefix)}`);
    if (!found) loaded = '';
    else if (sign === loaded) keys.draw(prefix, found);
  }

  return { element, draw };
}

/** @param {import('./model.js').Store} store */
function sentences({ keys, bytes, conflicts, differs, to_come: coming, freshness, age_s: age }) {
  if (freshness === 'loading') return 'Loading. This agent is still copying the store from another member.';
  const state =
    freshness === 'stale'
      ? `Stale for ${span(age * 1000)}: this agent has lost contact with other replicas, and may be missing changes.`
      : coming
        ? `Fetching ${many(coming, 'key')} from other members.`
        : differs
          ? `Out of sync with other members for ${differs} s.`
          : 'In sync with other members.';
  return `${many(keys, 'key')}, ${size(bytes)}. ${state}${conflicts ? ` ${many(conflicts, 'conflict')}.` : ''}`;
}

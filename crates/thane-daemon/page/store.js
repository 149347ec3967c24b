// The Keys view: the consistent keys and the store, each as a tree. Values are shown only on request.

import { h, say } from './dom.js';
import { freshness } from './locks.js';
import { tree } from './tree.js';
import { many, size, span } from './words.js';

/** The event stream does not carry consistent keys, and only some changes of the store. This view polls while it is visible. */
const POLL_MS = 2000;

/** @param {import('./app.js').App} app */
export function store(app) {
  const { model } = app;
  const filter = h('input', {
    type: 'text',
    placeholder: 'Key prefix, such as config/',
    'aria-label': 'Key prefix',
    autocapitalize: 'off',
    spellcheck: 'false',
    oninput: () => location.replace(app.href({ prefix: filter.value })),
  });
  const own = space('Store', 'store', tree(app, 'key', 'thane kv -store list', storeList));
  const consistent = space('Consistent keys', 'consistent', tree(app, 'consistent', 'thane kv -consistent list', consistentList));
  const spaces = h('div');
  const element = h('section.list', { 'aria-label': 'Keys' }, filter, spaces);
  let [loaded, timer] = ['', 0];

  function space(title, name, keys) {
    const [summary, note] = [h('p'), h('small')];
    const section = h('div.space', {}, h('div.heading', {}, h('h2', {}, title, ' ', note), keys.create), summary, keys.element);
    return { name, keys, summary, note, section };
  }

  async function storeList(prefix) {
    return model.store && model.store.freshness !== 'loading' && app.ask(`keys?prefix=${encodeURIComponent(prefix)}`);
  }

  async function consistentList(prefix) {
    const found = await app.ask(`consistent?prefix=${encodeURIComponent(prefix)}`);
    const { usage, bytes_max: max, list } = found?.contents ?? {};
    const amount = usage ? `${many(usage.keys, 'key')}, ${size(usage.bytes)} (${Math.floor((100 * usage.bytes) / max)}% of capacity). ` : '';
    say(consistent.summary, amount + freshness(found)[1]);
    return list;
  }

  /** The key space that the agent serves comes first. With `kv = "consistent"`, an empty store is not shown. */
  function shown() {
    const { key_space: chosen, consul_space: served } = model.agent;
    if (chosen === 'consistent') return model.store?.keys ? [consistent, own] : [consistent];
    if (!model.order) return [own];
    return served === 'consistent' ? [consistent, own] : [own, consistent];
  }

  function draw() {
    if (document.activeElement !== filter) filter.value = app.prefix;
    const sections = shown().map((it) => it.section);
    if (spaces.children.length !== sections.length || spaces.firstChild !== sections[0]) spaces.replaceChildren(...sections);
    say(own.summary, model.store ? sentences(model.store) : 'This agent has no store.');
    for (const it of shown()) {
      say(it.note, model.agent.consul_space === it.name ? 'served at /v1/kv' : '');
      it.keys.draw();
    }
    const sign = `${app.prefix} ${app.changes} ${shown().length} ${model.store?.keys}`;
    if (sign !== loaded) poll(sign);
  }

  async function poll(sign) {
    clearTimeout(timer);
    loaded = element.isConnected && !document.hidden ? sign : '';
    if (!loaded) return;
    await Promise.all(shown().map((it) => it.keys.refresh()));
    if (loaded !== sign) return;
    if (app.chosen('consistent') || app.chosen('key')) app.inquire();
    clearTimeout(timer);
    timer = setTimeout(() => poll(sign), POLL_MS);
  }

  document.addEventListener('visibilitychange', () => element.isConnected && draw());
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

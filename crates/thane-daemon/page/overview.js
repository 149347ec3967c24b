// The section below the map: service health, and cluster-wide state.

import { each, h, say } from './dom.js';
import { mark } from './marks.js';
import { byName, count, many, names } from './words.js';

/** Maximum number of services shown, worst first. */
const SHOWN = 16;
const RANK = { bad: 0, warn: 1, ok: 2, gone: 3 };

/** @param {import('./app.js').App} app */
export function overview(app) {
  const { model } = app;
  const services = h('ul.chips', { 'aria-label': 'Services' });
  const more = h('a', { href: app.href({ view: 'services' }) });
  const shared = h('ul.chips', { 'aria-label': 'Replicated state' });
  const element = h('section.overview', {}, services, more, shared);

  /** Shows only the present, so it is disabled while a past time is viewed. */
  function draw() {
    element.inert = app.at != null;
    const all = (model.catalog?.freshness === 'loading' ? [] : [...model.services.keys()])
      .map((name) => model.health(name))
      .sort((a, b) => RANK[a.level] - RANK[b.level] || byName(a.name, b.name));
    each(
      services,
      all.slice(0, SHOWN),
      (it) => it.name,
      (it) => JSON.stringify([it, app.chosen('service') === it.name]),
      (it) =>
        h(
          'li',
          {},
          h(
            'a',
            { href: app.href({ show: `service/${it.name}` }), 'aria-current': app.chosen('service') === it.name },
            mark(it.level),
            h('b', {}, it.name),
            `${count(it.well)} of ${count(it.all)}`,
          ),
        ),
    );
    more.hidden = all.length <= SHOWN;
    say(more, `All ${many(all.length, 'service')}`);
    each(
      shared,
      facts(),
      ({ words }) => words,
      ({ level }) => level,
      ({ view, level, words }) => h('li', {}, h('a', { href: app.href({ view }) }, mark(level), words)),
    );
  }

  /** @returns {{view: string, level: import('./marks.js').Level, words: string}[]} */
  function facts() {
    const { order, topics, store, catalog, consistent_keys: consistent } = model;
    const apart = [...topics.values()].filter((topic) => topic.differs).map((topic) => topic.name);
    /** @type {ReturnType<typeof facts>} */
    const found = [];
    if (order) {
      const leader = order.voters.find((voter) => voter.state === 'leads')?.member;
      const spare = order.may_fail ? `can lose ${many(order.may_fail, 'voter')}` : 'cannot lose any voter';
      found.push({
        view: 'locks',
        level: order.works ? 'ok' : 'bad',
        words: order.works ? `Raft leader: ${leader}; ${spare}` : 'no Raft leader',
      });
    }
    if (topics.size)
      found.push({
        view: 'topics',
        level: apart.length ? 'warn' : 'ok',
        words: apart.length ? `${names(apart)}: out of sync` : `${many(topics.size, 'topic')} in sync`,
      });
    if (catalog && catalog.freshness !== 'current')
      found.push({ view: 'services', level: 'warn', words: `the service catalog is ${catalog.freshness}` });
    if (consistent)
      found.push({ view: 'store', level: order?.works ? 'ok' : 'warn', words: many(consistent, 'consistent key') });
    if (store && store.freshness !== 'current')
      found.push({ view: 'store', level: 'warn', words: `the store is ${store.freshness}` });
    else if (store?.keys)
      found.push({
        view: 'store',
        level: store.differs ? 'warn' : 'ok',
        words: `${many(store.keys, 'key')}${order ? ' in the store' : ''}, ${store.differs ? 'out of sync' : 'in sync'}`,
      });
    return found;
  }

  return { element, draw };
}

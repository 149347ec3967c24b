// The voters, and the locks with their holders and waiters.

import { each, h, row, say } from './dom.js';
import { mark } from './marks.js';
import { voters } from './voters.js';
import { ago, count, many, span } from './words.js';

/** The event stream does not carry locks, because an agent would need a replica for that. This view polls while it is visible. */
const POLL_MS = 1000;

/** @param {import('./app.js').App} app */
export function locks(app) {
  const group = voters(app);
  const status = h('div');
  const rows = h('div.rows', { role: 'rowgroup' });
  const table = h(
    'div.table.locks',
    { role: 'table', 'aria-label': 'Locks' },
    h('div', { role: 'rowgroup' }, row(['Lock', 'Holder', 'Acquired', 'Waiters, next first'], 'columnheader')),
    rows,
  );
  const note = h('p.quiet');
  const usage = h('p');
  const lists = h('div', { hidden: true }, table, note, usage);
  const replica = h('div', {}, h('h2', {}, 'Locks'), status, lists);
  const element = h('section.list', { 'aria-label': 'Locks' }, h('h2', {}, 'Voters'), group.element, replica);
  /** @type {{timer: number}|null} the request in progress, or the delay after it */
  let polling = null;

  function draw() {
    group.draw();
    replica.hidden = !app.model.order;
    if (!polling) poll();
  }

  async function poll() {
    clearTimeout(polling?.timer);
    // If polling was suspended, the old lists may be arbitrarily stale.
    if (!polling) show(undefined);
    polling = null;
    if (!element.isConnected || !app.model.order || document.hidden) return;
    const own = (polling = { timer: 0 });
    const found = await app.ask('consistent');
    if (polling !== own) return;
    show(found);
    own.timer = setTimeout(poll, POLL_MS);
    if (app.chosen('consistent')) app.inquire();
  }

  function show(found) {
    each(status, [freshness(found)], String, String, ([level, words]) => h(`p.state.${level}`, {}, mark(level), words));
    lists.hidden = !found?.contents;
    if (lists.hidden) return;
    const { locks: all, more_locks: more, usage: used } = found.contents;
    const acquired = (it) => (it.holder ? ago(app.model.now() - it.holder.since) : '–');
    table.hidden = !all.length;
    each(
      rows,
      all,
      (it) => it.key,
      (it) => JSON.stringify([it, acquired(it)]),
      (it) => row([name(it), holder(it), acquired(it), waiters(it)], 'cell'),
    );
    const none = found.freshness === 'stale' ? 'No lock was held at that time.' : 'No lock is held.';
    say(note, more ? `${many(more, 'more lock')} not shown.` : all.length ? '' : none);
    say(usage, `${many(used.sessions, 'session')}.`);
  }

  const name = ({ key }) => h('a', { href: app.href({ show: `consistent/${key}` }) }, key);

  const session = (it) => [
    h('a', { href: app.href({ show: `member/${it.member}` }) }, it.member),
    ' ',
    h('small', { title: `Session ${it.session}` }, it.name || it.session),
  ];

  const holder = ({ holder: it }) => (it ? [session(it), h('div.quiet', {}, `Fencing token ${it.fence}`)] : 'no holder');

  const waiters = ({ waiters: all, more_waiters: more }) =>
    all.length
      ? [
          h(
            'ol',
            {},
            all.map((it) => h('li', {}, session(it))),
          ),
          more > 0 && `and ${count(more)} more`,
        ]
      : h('span.quiet', {}, 'no waiters');

  document.addEventListener('visibilitychange', () => polling || poll());
  return { element, draw };
}

/** @returns {[import('./marks.js').Level, string]} */
export function freshness(found) {
  if (found === undefined) return ['gone', 'Loading …'];
  if (!found) return ['bad', 'The agent did not return its locks and consistent keys. Retrying.'];
  if (found.freshness === 'loading') return ['warn', 'Loading. This agent has not caught up with the voters yet.'];
  if (found.freshness === 'current') return ['ok', 'Current. This agent is in contact with the leader.'];
  return ['bad', `Stale for ${span(found.age_ms)}. This agent has lost contact with the leader, so the list below may have changed.`];
}

// The Raft voters: the leader, and how many more may fail.

import { each, h, row, say } from './dom.js';
import { LEVELS, mark } from './marks.js';
import { count, many } from './words.js';

/** @param {import('./app.js').App} app */
export function voters(app) {
  const { model } = app;
  const summary = h('p');
  const rows = h('div.rows', { role: 'rowgroup' });
  const present = h(
    'div',
    {},
    summary,
    h(
      'div.table.voters',
      { role: 'table', 'aria-label': 'Voters' },
      h('div', { role: 'rowgroup' }, row(['Voter', 'State', 'Entries behind', 'Disk write'], 'columnheader')),
      rows,
    ),
  );
  const absent = h(
    'p.quiet',
    {},
    'This agent does not know of any voters. To use locks, consistent keys and total order, start three agents with ',
    h('code', {}, '-voters'),
    '.',
  );

  function draw() {
    present.hidden = !model.order;
    absent.hidden = !!model.order;
    if (!model.order) return;
    const { works, may_fail: spare, voters: all } = model.order;
    const leader = all.find((voter) => voter.state === 'leads');
    const hasGroups = all.some((voter) => voter.group);
    say(
      summary,
      works
        ? `${leader?.member} is the leader. ${spare ? `The cluster can lose ${many(spare, 'voter')} and keep its quorum.` : 'Losing a voter could break the quorum.'}`
        : 'There is no leader: a majority of the voters is unreachable, or an election is in progress.',
    );
    each(
      rows,
      all,
      (it) => `${it.group} ${it.member}`,
      JSON.stringify,
      (it) =>
        row(
          [
            [
              h('a', { href: app.href({ show: `member/${it.member}` }) }, it.member),
              hasGroups && h('small', {}, ` group ${it.group}`),
            ],
            [mark(level(it)), ` ${it.state}${it.problem ? `: ${it.problem}` : ''}`],
            it.behind == null ? '–' : count(it.behind),
            it.write_100us ? `${(it.write_100us / 10).toFixed(1)} ms` : '–',
          ],
          'cell',
        ),
    );
  }

  return { element: h('div', {}, present, absent), draw };
}

/** Returns a voter's level. An unreachable voter does not count toward the quorum. @param {import('./model.js').Voter} voter */
function level({ state, problem }) {
  if (state === 'unreachable') return 'bad';
  return problem && state === 'follows' ? 'warn' : LEVELS[state];
}

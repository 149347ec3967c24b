// Recent events and their causes: the last hour as a histogram and as a list.

import { each, h, say } from './dom.js';
import { finder } from './find.js';
import { mark } from './marks.js';
import { story, tell } from './story.js';
import { clock } from './words.js';

const HOUR_MS = 3_600_000;
const MINUTE_MS = 60_000;
const COLUMNS = 60;
/** The slider's step, in seconds. */
const STEP = 5;
const SHOWN = 100;
const NAMES_SHOWN = 60;
const GOOD = ['back', 'joined'];

/** @param {import('./app.js').App} app */
export function happened(app) {
  const { model } = app;
  const bars = h('div.bars', { 'aria-hidden': 'true' });
  const slider = h('input', {
    type: 'range',
    max: 0,
    step: STEP,
    value: 0,
    'aria-label': 'View an earlier time',
    oninput: slide,
  });
  const now = h('button.quiet', { type: 'button', onclick: () => app.look(null) }, 'Back to now');
  const begin = h('span');
  const quiet = h('p.quiet');
  const list = h('ol.story');
  const element = h(
    'section.happened',
    { 'aria-label': 'Recent events' },
    h('h2', {}, 'Recent events', now),
    h('div.hour', {}, bars, slider, h('div.axis', { 'aria-hidden': 'true' }, begin, h('span', {}, 'now'))),
    quiet,
    list,
  );

  /** The histogram covers an hour, or as much as the agent remembers. */
  const reach = () =>
    Math.max(MINUTE_MS, Math.min(model.agent.played ? Infinity : HOUR_MS, model.now() - model.known));

  function slide() {
    const seconds = Number(slider.value);
    app.look(seconds === 0 ? null : model.now() + seconds * 1000);
  }

  function draw() {
    const meant = finder(model, app.find);
    const items = story(model.history)
      .filter((item) => !meant || [...item.about].some((name) => meant(model.members.get(name))))
      .slice(0, SHOWN);
    each(
      list,
      items,
      (item) => item.key,
      (item) => JSON.stringify([tell(item, model), app.at != null && item.at > app.at]),
      entry,
    );
    quiet.hidden = items.length > 0;
    say(
      quiet,
      meant ? 'No recent events match the filter.' : `No events since ${model.agent.name} started.`,
    );
    now.hidden = app.at == null;
    say(begin, reach() === HOUR_MS ? 'an hour ago' : clock(model.now() - reach()));
    // Round to whole steps, so that the last step is exactly now.
    slider.min = -STEP * Math.ceil(reach() / 1000 / STEP);
    slider.value = app.at == null ? 0 : Math.round((app.at - model.now()) / 1000);
    slider.setAttribute('aria-valuetext', app.at == null ? 'now' : clock(app.at));
    strip();
  }

  function entry(item) {
    const { level, what, why } = tell(item, model);
    return h(
      `li.${level}${app.at != null && item.at > app.at ? '.later' : ''}`,
      {},
      h('time', { datetime: new Date(item.at).toISOString() }, clock(item.at)),
      mark(level),
      h('div', {}, headline(item, what), why && h('p', {}, why)),
    );
  }

  /** Links to the item's subject, or lists the names if it is about several members. */
  function headline({ kind, about, change }, what) {
    const names = [...about];
    const member = (name) => h('a', { href: app.href({ show: `member/${name}` }) }, name);
    if (kind === 'check') return h('a', { href: app.href({ show: `service/${change.service}` }) }, what);
    if (kind === 'key') return h('a', { href: app.href({ show: `key/${change.key}` }) }, what);
    if (!change.members) return h('span', {}, what);
    if (names.length === 1) return h('a', { href: app.href({ show: `member/${names[0]}` }) }, what);
    return h(
      'details',
      {},
      h('summary', {}, what),
      names.slice(0, NAMES_SHOWN).flatMap((name) => [member(name), ' ']),
      names.length > NAMES_SHOWN && `and ${names.length - NAMES_SHOWN} more`,
    );
  }

  /** Arrivals point up and departures down: red for failures, gray for leaves. A mark shows a user event. */
  function strip() {
    const start = model.now() - reach();
    const columns = Array.from({ length: COLUMNS }, () => ({ good: 0, bad: 0, left: 0, sent: false }));
    for (const change of model.history) {
      const column = columns[Math.floor(((change.at - start) / reach()) * COLUMNS)];
      if (!column) continue;
      const size = change.members?.length ?? 1;
      if (GOOD.includes(change.kind) || change.state === 'passing') column.good += size;
      else if (change.kind === 'failed' || change.kind === 'check') column.bad += size;
      else if (change.kind === 'left') column.left += size;
      if (change.kind === 'event') column.sent = true;
    }
    const height = (size) => (size ? Math.min(16, 3 + Math.log2(size) * 2) : 0);
    each(
      bars,
      columns.map((column, index) => ({ ...column, index })),
      (it) => String(it.index),
      (it) => `${it.good} ${it.bad} ${it.left} ${it.sent}`,
      (it) => {
        const bar = h(`i${it.sent ? '.sent' : ''}`, {}, h('b'), h(it.bad ? 'u.bad' : 'u'));
        bar.children[0].style.height = `${height(it.good)}px`;
        bar.children[1].style.height = `${height(it.bad || it.left)}px`;
        return bar;
      },
    );
  }

  return { element, draw };
}

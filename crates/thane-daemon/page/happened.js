// The agent's journal as a histogram and as a list: all of it, or the entries about the selected member or service.

import { each, h, say } from './dom.js';
import { finder } from './find.js';
import { mark } from './marks.js';
import { poll } from './poll.js';
import { clock, count } from './words.js';

const HOUR_MS = 3_600_000;
const MINUTE_MS = 60_000;
const RANGES = { '1h': 'Last hour', '12h': 'Last 12 hours', '24h': 'Last day', '168h': 'Last week' };
const COLUMNS = 60;
/** The slider's step, in seconds. */
const STEP = 5;
const SHOWN = 500;
/** Maximum number of user events, and of key changes, so that they cannot bury the journal. */
const LIVE_SHOWN = 10;
const NAMES_SHOWN = 60;
/** Entries of other kinds list services only because their member runs them. */
const SERVICE_KINDS = /^check-|maintenance|registered|changed|deployed/;
const LEVELS = { error: 'bad', warning: 'warn', info: 'ok' };

/** @param {import('./app.js').App} app */
export function happened(app) {
  const { model } = app;
  const journal = poll(app);
  const range = h(
    'select',
    { 'aria-label': 'Range', onchange: () => app.go({ since: range.value }) },
    Object.entries(RANGES).map(([value, label]) => h('option', { value }, label)),
  );
  const all = h('input', { type: 'checkbox', onchange: draw });
  const bars = h('div.bars', { 'aria-hidden': 'true' });
  const begin = h('span');
  const slider = h('input', { type: 'range', max: 0, step: STEP, value: 0, 'aria-label': 'Rewind the map', oninput: slide });
  const now = h('button.link', { type: 'button', onclick: () => app.look(null) }, 'Back to now');
  const rewind = h('div.rewind', {}, 'Rewind the map', slider, now);
  const quiet = h('p.quiet');
  const list = h('ol.story', { tabindex: 0 });
  const element = h(
    'section.happened',
    { 'aria-label': 'History' },
    h('div.heading', {}, h('h2', {}, 'History'), h('label.quiet', {}, all, ' All entries'), range),
    bars,
    h('div.axis', { 'aria-hidden': 'true' }, begin, h('span', {}, 'now')),
    quiet,
    list,
  );

  function slide() {
    const seconds = Number(slider.value);
    app.look(seconds === 0 ? null : model.now() + seconds * 1000);
  }

  function draw() {
    const about = app.chosen('member') || app.chosen('service');
    element.hidden = Boolean(app.show && (!about || app.form()));
    if (element.hidden) return;
    range.value = Object.hasOwn(RANGES, app.since) ? app.since : '12h';
    const query = new URLSearchParams({ since: range.value, ...(about && { about }), ...(all.checked && { all: true }) });
    const { body, notice } = journal(`thane/ui/history?${query}`);
    const earliest = model.now() - parseInt(range.value) * HOUR_MS;
    const start = Math.max(earliest, body ? Date.parse(body.begins) : model.known);

    const meant = !about && finder(model, app.find);
    const items = [...(body?.entries.map(parse) ?? []), ...(about ? [] : live(model.history, earliest))]
      // A member that has been forgotten can still be found by its name.
      .filter((it) => !meant || it.kind === 'agent-down' || it.members.some((name) => meant(model.members.get(name) ?? { name, tags: {} })))
      .sort((a, b) => a.at - b.at)
      .map((it, index) => ({ ...it, index, isLater: app.at != null && it.at > app.at }));
    each(
      list,
      items.slice(-SHOWN).reverse(),
      (it) => String(it.index),
      (it) => JSON.stringify([clock(it.at), it.level, it.text, it.cause, it.isLater]),
      entry,
    );

    const notes = [
      notice || (!items.length && `No events${meant ? ' match the filter' : ''} since ${clock(start)}.`),
      items.length > SHOWN && `Showing the latest ${SHOWN} of ${count(items.length)} entries.`,
      body && !body.persistent && !model.agent.played && 'This history is lost when the agent restarts.',
    ];
    say(quiet, notes.filter(Boolean).join(' '));
    drawBars(items, Math.min(start, model.now() - MINUTE_MS));
    if (!about) drawSlider();
  }

  /** The slider replays the stream's changes, which reach back an hour or to the agent's start. */
  function drawSlider() {
    if (!rewind.parentNode) quiet.before(rewind);
    const reach = Math.min(model.agent.played ? Infinity : HOUR_MS, model.now() - model.known);
    // Round to whole steps, so that the last step is exactly now.
    slider.min = -STEP * Math.ceil(reach / 1000 / STEP);
    slider.value = app.at == null ? 0 : Math.round((app.at - model.now()) / 1000);
    slider.setAttribute('aria-valuetext', app.at == null ? 'now' : clock(app.at));
    now.disabled = app.at == null;
  }

  function entry(item) {
    return h(
      `li.${item.level}${item.isLater ? '.later' : ''}`,
      {},
      h('time', { datetime: new Date(item.at).toISOString() }, clock(item.at)),
      mark(item.level),
      h('div', {}, headline(item), item.cause && h('p', {}, item.cause)),
    );
  }

  /** Links to the item's subject, or lists the names if it is about several members. */
  function headline({ kind, text, members, services, key }) {
    const link = (show, label) => h('a', { href: app.href({ show }) }, label);
    if (key) return link(`key/${key}`, text);
    if (SERVICE_KINDS.test(kind) && services?.length === 1) return link(`service/${services[0]}`, text);
    if (members.length === 1) return link(`member/${members[0]}`, text);
    if (!members.length) return h('span', {}, text);
    return h(
      'details',
      {},
      h('summary', {}, text),
      members.slice(0, NAMES_SHOWN).flatMap((name) => [link(`member/${name}`, name), ' ']),
      members.length > NAMES_SHOWN && `and ${members.length - NAMES_SHOWN} more`,
    );
  }

  /** Problems point down, and other entries up. The periods in which the agent was down are shaded. */
  function drawBars(items, start) {
    const columns = Array.from({ length: COLUMNS }, () => ({ ok: 0, warn: 0, bad: 0, note: 0, gone: 0 }));
    const columnOf = (at) => Math.max(0, Math.min(COLUMNS - 1, Math.floor(((at - start) / (model.now() - start)) * COLUMNS)));
    for (const item of items) {
      const first = columnOf(item.at);
      columns[first][item.level] += item.members.length || 1;
      if (item.level !== 'gone') continue;
      const last = columnOf(item.until);
      // If an entry folds several periods, only its two ends are certain.
      for (let index = item.count > 1 ? last : first; index <= last; index++) columns[index].gone++;
    }
    say(begin, clock(start));
    bars.replaceChildren(...columns.map(bar));
  }

  return { element, draw };
}

function bar({ ok, warn, bad, note, gone }) {
  const height = (size) => `${size && Math.min(18, 6 + Math.log2(size) * 2)}px`;
  const column = h(`i${note ? '.sent' : ''}${gone ? '.down' : ''}`, {}, h('b'), h(bad ? 'u.bad' : 'u'));
  column.firstChild.style.height = height(ok);
  column.lastChild.style.height = height(warn + bad);
  return column;
}

function parse(entry) {
  const level = entry.kind === 'agent-down' ? 'gone' : (LEVELS[entry.level] ?? 'note');
  return { members: [], ...entry, level, at: Date.parse(entry.at), until: Date.parse(entry.until) };
}

/** Returns the latest user events, and the last change of the latest keys. The journal has neither. */
function live(changes, earliest) {
  const recent = (kind) => changes.filter((it) => it.kind === kind && it.at >= earliest);
  const keys = [...new Map(recent('key').map((it) => [it.key, it])).values()].sort((a, b) => a.at - b.at);
  return [...recent('event').slice(-LIVE_SHOWN), ...keys.slice(-LIVE_SHOWN)].map(({ at, key, action, name, payload }) => ({
    at,
    key,
    level: 'note',
    members: [],
    text: key ? `${key} ${action === 'put' ? 'written' : 'deleted'}` : `${name} ${payload}`,
  }));
}

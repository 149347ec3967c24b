// A map of all cells, nearest first, and the members of the selected cell.

import { each, h, row, say } from './dom.js';
import { LEVELS, mark } from './marks.js';
import { ago, byName, count, many, trip } from './words.js';

/** The polling interval. Each poll contacts every cell, so we poll only while this view is open. */
const ASK_EVERY_MS = 9000;
const ROWS = 500;

const isThere = (cell) => cell.status === 'own' || cell.status === 'alive';
/** Quantized, so that tiles do not swap places with each measurement. */
const distance = (cell) => (isThere(cell) ? Math.round((cell.rtt_ms ?? -20) / 20) : -2);

/** @param {import('./app.js').App} app */
export function cells(app) {
  const title = h('p.quiet');
  const back = h('a', { href: app.href({ cell: '' }) }, 'All cells');
  const tiles = h('ul.services.cells');
  const rows = h('div.table.remote', { role: 'table', 'aria-label': 'Members of the cell' });
  const element = h('section.list', { 'aria-label': 'Cells' }, back, title, tiles, rows);
  /** @type {{cell?: string, at: number, answer?: any}} `answer` is null if there was no result */
  let last = { at: 0 };

  async function load() {
    const { cell } = app;
    if (last.cell === cell && (document.hidden || Date.now() - last.at < ASK_EVERY_MS)) return;
    const asked = (last = { cell, at: Date.now(), answer: last.cell === cell ? last.answer : undefined });
    asked.answer = await app.ask(cell ? `../cells/members?cell=${encodeURIComponent(cell)}` : '../cells');
    draw();
  }

  function draw() {
    load();
    const { cell, answer } = last;
    const fits = (text) => app.find.split(/\s+/).every((word) => text.includes(word));
    const all = (answer?.cells ?? []).filter((it) => fits(`${it.name} ${it.status}`));
    all.sort((a, b) => distance(a) - distance(b) || byName(a.name, b.name));
    const found = (answer?.members ?? []).map(columns).filter((it) => fits(it.join(' ')));
    found.sort((a, b) => +(b[1] === 'failed') - +(a[1] === 'failed') || byName(a[0], b[0]));
    back.hidden = rows.hidden = !cell;
    if (answer === undefined) say(title, 'Loading …');
    else if (!answer) say(title, cell ? `${cell} is not responding.` : 'This agent has not found its fleet.');
    else if (cell) say(title, `${many(found.length, 'member')} in ${cell}${found.length > ROWS ? `, showing the first ${ROWS}` : ''}`);
    else say(title, `${many(answer.live, 'live member')} in ${many(answer.cells.length, 'cell')}, nearest first.`);
    each(tiles, all, (it) => it.name, JSON.stringify, tile);
    each(
      rows,
      found.slice(0, ROWS),
      ([name]) => name,
      String,
      ([name, ...rest]) => row([[mark(LEVELS[rest[0]] ?? 'gone'), name], ...rest], 'cell'),
    );
  }

  function columns({ name, status, addr, tags }) {
    const shown = Object.entries(tags).filter(([key]) => key !== 'thane_cell');
    return [name, status, addr, shown.map((tag) => tag.join('=')).join(' ')];
  }

  function tile(it) {
    const isOwn = it.status === 'own';
    const where = isOwn ? 'this cell' : isThere(it) ? trip(it.rtt_ms) : it.status;
    return h(
      'li',
      {},
      h(
        'a',
        { href: app.href(isOwn ? { view: 'map' } : { cell: it.name }) },
        mark(isThere(it) ? (it.failed ? 'warn' : 'ok') : 'bad'),
        h('b', {}, it.name),
        h('span', {}, where),
      ),
      h(
        'p',
        {},
        `${count(it.live)} live`,
        it.failed > 0 && `, ${count(it.failed)} failed`,
        !isThere(it) && `, ${ago(it.heard_seconds_ago * 1000)}`,
      ),
      it.status === 'silent' && h('p.quiet', {}, `If it is permanently gone, run 'thane cells remove ${it.name}'.`),
    );
  }

  return { element, draw };
}

// Assembles the page, and redraws it when something changes.

import { App } from './app.js';
import { cells } from './cells.js';
import { each, h, say } from './dom.js';
import { happened } from './happened.js';
import { locks } from './locks.js';
import { map } from './map.js';
import { members } from './members.js';
import { overview } from './overview.js';
import { services } from './services.js';
import { store } from './store.js';
import { follow, hasToken, useToken } from './stream.js';
import { topics } from './topics.js';
import { verdict } from './verdict.js';
import { why } from './why.js';
import { count } from './words.js';
import { wrong } from './wrong.js';

/** Changes that come in a burst are drawn together. */
const DRAW_EVERY_MS = 150;
/** For this long after the pointer moves over the side panel, updates do not shift its contents. */
const STILL_MS = 4000;
/** How often relative times such as "2 min ago" are refreshed. */
const CLOCK_MS = 10_000;
/** At this width (see style.css) the side panel is above the view, so selecting a view closes the panel. */
const NARROW = matchMedia('(max-width: 900px)');

const root = document.documentElement;
const app = new App(draw);
const head = verdict(app);
const views = {
  map: both(map(app), overview(app)),
  members: members(app),
  services: services(app),
  topics: topics(app),
  store: store(app),
  locks: locks(app),
  cells: cells(app),
};
const sides = { now: both(wrong(app), happened(app)), why: both(why(app), happened(app)) };

const nav = h('nav', { 'aria-label': 'Views' });
const find = h('input', {
  type: 'search',
  placeholder: 'Filter: web, tokyo failed, role=db',
  'aria-label': 'Filter members',
  oninput: () => location.replace(app.href({ find: find.value })),
});
const theme = h('button.quiet', {
  type: 'button',
  onclick: () => {
    root.dataset.theme = localStorage.theme = isDark() ? 'light' : 'dark';
    draw();
  },
});
const signOut = h('button.quiet', { type: 'button', onclick: () => useToken('') }, 'Sign out');
const [main, side] = ['main', 'side'].map((id) => /** @type {HTMLElement} */ (document.getElementById(id)));
document.getElementById('top')?.append(h('b.brand', {}, 'thane'), nav, find, theme, ...(hasToken() ? [signOut] : []));
if (localStorage.theme) root.dataset.theme = localStorage.theme;

/** Stacks two views vertically. */
function both(one, other) {
  return {
    element: h('div.both', {}, one.element, other.element),
    draw: () => [one, other].forEach((it) => it.draw()),
  };
}

function isDark() {
  return getComputedStyle(root).colorScheme === 'dark';
}

/** The timers for the next redraw, and when the pointer last moved over the side panel. */
let [soon, later, moved] = [0, 0, -Infinity];

/** On a narrow screen, the page scrolls up to the side panel once for each selection. */
let scrolledTo = '';

/** @param {boolean} [asked] true if the user caused the redraw, false for an update from the agent */
function draw(asked = true) {
  Object.assign(root.dataset, { link: app.link, view: app.view, shows: app.show ? 'something' : 'nothing' });
  say(theme, isDark() ? 'Light' : 'Dark');
  if (document.activeElement !== find) find.value = app.find;
  navigation();
  head.draw();
  const left = views[app.view] ?? views.map;
  const right = app.show ? sides.why : sides.now;
  if (main.firstElementChild !== left.element) main.replaceChildren(left.element);
  if (side.firstElementChild !== right.element) side.replaceChildren(right.element);
  if (NARROW.matches && app.show && app.show !== scrolledTo) scrollTo(0, 0);
  scrolledTo = app.show;
  if (!app.model.ready) return;
  left.draw();
  if (asked || performance.now() - moved > STILL_MS) right.draw();
  else
    later ||= setTimeout(() => {
      later = 0;
      drawSoon();
    }, STILL_MS);
}

function drawSoon() {
  soon ||= setTimeout(() => {
    soon = 0;
    draw(false);
  }, DRAW_EVERY_MS);
}

function navigation() {
  const { members, services, topics, store, catalog, order } = app.model;
  // The stream does not carry the number of consistent keys.
  const keys = order || store?.freshness === 'loading' ? null : store?.keys;
  const named = catalog?.freshness === 'loading' ? null : services.size;
  const numbers = { members: members.size, services: named, topics: topics.size, store: keys };
  each(
    nav,
    Object.keys(views).filter((view) => view !== 'cells' || app.model.agent.cell),
    String,
    (view) => `${numbers[view]} ${app.view === view}`,
    (view) =>
      h(
        'a',
        {
          // A directory of one key space means nothing in another.
          href: app.href({ view, prefix: '' }),
          onclick: (event) => {
            if (!app.show || !NARROW.matches) return;
            event.preventDefault();
            app.go({ view, prefix: '', show: '' });
          },
          'aria-current': app.view === view ? 'page' : null,
        },
        view === 'store' ? 'Keys' : view[0].toUpperCase() + view.slice(1),
        numbers[view] != null && h('small', {}, count(numbers[view])),
      ),
  );
}

side.addEventListener('pointermove', (event) => {
  if (event.pointerType === 'mouse') moved = performance.now();
});
side.addEventListener('pointerleave', () => {
  moved = -Infinity;
  drawSoon();
});
addEventListener('keydown', (event) => {
  if (event.key === '/' && !document.activeElement?.matches('input,textarea')) {
    event.preventDefault();
    find.focus();
  }
  if (event.key !== 'Escape') return;
  find.blur();
  app.go(app.show ? { show: '' } : { find: '' });
});
setInterval(drawSoon, CLOCK_MS);

follow(
  (kind, body) => {
    // A different agent version serves a different page, so reload.
    const { version } = app.model.agent;
    if (kind === 'all' && version && version !== body.agent.version) location.reload();
    app.model.take(kind, body);
    const isChosen = (name) => body[name] && body[name] === app.chosen(name);
    if (kind === 'all' || body.members?.includes(app.chosen('member')) || isChosen('key') || isChosen('service')) app.inquire();
    drawSoon();
  },
  (link, heard) => {
    Object.assign(app, { link, heard });
    draw();
  },
);
app.read();

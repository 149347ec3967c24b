// The map, on which distance represents round-trip time. It needs a pointer; the member list is the keyboard
// equivalent.

import { each, h } from './dom.js';
import { finder } from './find.js';
import { drawGround, elsewhere } from './ground.js';
import { drawHighlights, witnesses } from './highlights.js';
import { layout } from './layout.js';
import { LEVELS, mark } from './marks.js';
import { levelOf } from './model.js';
import { Pen } from './pen.js';
import { count, many, trip } from './words.js';

const STATES = ['alive', 'suspect', 'unreachable', 'failed', 'left'];
/** The height of a location's clickable title, in pixels. */
const TITLE_HEIGHT = 40;
/** Maximum width of a name in pixels. Longer names are truncated. */
const NAME_MAX = 170;
/** The pointer's hit radius when members are shown as dots. */
const NEAR = 12;

/** Returns the worst instance on each member. */
function byMember(instances) {
  if (!instances) return null;
  const found = new Map();
  for (const instance of instances.values()) {
    const known = found.get(instance.member);
    if (!known || (known.state === 'passing' && instance.state !== 'passing')) found.set(instance.member, instance);
  }
  return found;
}

/** @param {import('./app.js').App} app */
export function map(app) {
  const { model } = app;
  const below = h('canvas', { 'aria-hidden': 'true' });
  const above = h('canvas', {
    'aria-hidden': 'true',
    onmousemove: (event) => point(under(event)),
    onmouseleave: () => point(null),
    onclick: choose,
  });
  const tip = h('div.tip', { hidden: true });
  const text = h('p.unseen');
  const stage = h('div.stage', {}, below, above, tip, text);
  const legend = h('ul.legend', { 'aria-label': 'Members by state' });
  const key = h('p.key', { hidden: true }, h('i'), ' accused it', h('i.dashed'), ' tried to reach it');
  const element = h('section.map', { 'aria-label': 'Map' }, stage, h('div.below', {}, legend, key));
  const [ground, top] = [new Pen(below), new Pen(above)];

  /** @type {import('./ground.js').Scene} */
  const scene = {
    app,
    plan: { cell: { text: 0, width: 1, height: 1 }, blocks: [], lines: [], spots: new Map() },
    seen: [],
    width: 0,
  };
  let planned = '';
  /** @type {string|null} */
  let pointed = null;
  let moving = false;
  new ResizeObserver(draw).observe(stage);

  function draw() {
    if (!stage.clientWidth || !model.ready) return;
    ground.clear();
    arrange();
    scene.seen = look();
    drawGround(ground, scene);
    tell();
    drawTop();
  }

  /** Draws the layer that changes often, and repeats for as long as an animation is running. */
  function drawTop() {
    top.clear();
    if (!drawHighlights(top, scene, pointed) || moving) return;
    moving = true;
    const again = () => {
      moving = false;
      drawTop();
    };
    if (matchMedia('(prefers-reduced-motion: reduce)').matches) setTimeout(again, 1000);
    else requestAnimationFrame(again);
  }

  /** Computes the layout. Members keep their positions until one is added or removed. */
  function arrange() {
    const sign = `${stage.clientWidth} ${stage.clientHeight} ${model.roster}`;
    if (sign === planned) return;
    planned = sign;
    const places = [...model.places, { name: elsewhere(model), x: 0, y: 0, trips: [] }].map((place) => ({
      ...place,
      members: /** @type {string[]} */ ([]),
    }));
    for (const { name, place } of model.members.values()) places[place ?? places.length - 1].members.push(name);
    const names = [...model.members.keys()].slice(0, 300);
    const longest = (size) => Math.min(NAME_MAX, Math.max(...names.map((name) => ground.width(name, 400, size))));
    scene.width = stage.clientWidth;
    // Omit empty locations and the links to them.
    const shown = [...places.keys()].filter((index) => places[index].members.length);
    scene.plan = layout(
      shown.map((index) => ({ ...places[index], trips: shown.map((other) => places[index].trips[other] ?? null) })),
      stage.clientWidth,
      stage.clientHeight,
      longest,
    );
  }

  /** Styles members by their state at the viewed time, or by the selected service's health. Non-matches are dimmed. */
  function look() {
    const then = app.at == null ? null : model.statesAt(app.at);
    const meant = finder(model, app.find);
    const instances = byMember(model.services.get(app.chosen('service')));
    const involved = witnesses(app);
    // The past health of services is not recorded.
    const ailing = then ? new Set() : model.ailing();
    return [...model.members.values()]
      .map((member) => {
        const { name } = member;
        const state = then?.get(name) ?? member.state;
        const instance = instances?.get(name);
        const level = instance && state === 'alive' ? LEVELS[instance.state] : levelOf(state, ailing.has(name));
        const dim = instances
          ? !instance
          : involved.size
            ? !involved.has(name) && name !== app.chosen('member')
            : meant
              ? !meant(member)
              : false;
        return { member, state, level, dim };
      })
      .filter(({ level }) => level);
  }

  /** Updates the counts below the map, which also act as filters, and the description for screen readers. */
  function tell() {
    const numbers = Object.fromEntries(
      STATES.map((state) => [state, scene.seen.filter((it) => it.state === state).length]),
    );
    each(
      legend,
      STATES,
      String,
      (state) => `${numbers[state]} ${app.find}`,
      (state) =>
        h(
          'li',
          {},
          h(
            'button.quiet',
            {
              type: 'button',
              'aria-pressed': String(app.find.split(' ').includes(state)),
              onclick: () => app.toggle(state),
            },
            mark(LEVELS[state]),
            `${count(numbers[state])} ${state}`,
          ),
        ),
    );
    key.hidden = !witnesses(app).size;
    const places = scene.plan.blocks.map((block) => `${block.name}, ${many(block.members.length, 'member')}`);
    text.textContent = `A map of ${many(places.length, 'location')}: ${places.join('; ')}. The Members view lists the same information.`;
  }

  /** Returns the member under the pointer. */
  function under({ offsetX, offsetY }) {
    const { text, width, height } = scene.plan.cell;
    let [best, least] = [/** @type {string|null} */ (null), NEAR ** 2];
    for (const [name, spot] of scene.plan.spots) {
      const [x, y] = [offsetX - spot.x, offsetY - spot.y];
      const far = text ? (Math.abs(y) < height / 2 && x > -text && x < width - text ? 0 : Infinity) : x * x + y * y;
      if (far < least) [best, least] = [name, far];
    }
    return best;
  }

  function point(name) {
    if (name === pointed) return;
    pointed = name;
    const member = name && model.members.get(name);
    const spot = name && scene.plan.spots.get(name);
    tip.hidden = !member;
    above.style.cursor = member ? 'pointer' : '';
    if (member && spot) {
      tip.replaceChildren(
        h('b', {}, name),
        ` ${member.state} · ${trip(member.ms)}`,
        h('br'),
        model.describeServices(name) || 'no services',
      );
      tip.style.left = `${Math.min(spot.x, stage.clientWidth - 220)}px`;
      tip.style.top = `${spot.y + 16}px`;
    }
    drawTop();
  }

  /** Handles a click: a member opens its details, and a location's title filters by that location. */
  function choose(event) {
    const name = under(event);
    const [x, y] = [event.offsetX, event.offsetY];
    const place = scene.plan.blocks.find(
      (it) => !it.alone && x > it.x && x < it.x + it.width && y > it.y && y < it.y + TITLE_HEIGHT,
    );
    if (name) app.go({ show: `member/${name}` });
    else if (place) app.go({ find: app.find === place.name ? '' : place.name });
    else app.go({ show: '' });
  }

  return { element, draw };
}

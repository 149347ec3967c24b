// The lower layer of the map: locations, the links between them, and their members.

import { reach } from './layout.js';
import { count, many, trip } from './words.js';

/** The points at which a link's label may be, as fractions of its length, best first. */
const LABEL_POSITIONS = [0.5, 0.35, 0.65, 0.2, 0.8];
const LABEL_HEIGHT = 20;

/** Names the group of members that have no location yet. @param {import('./model.js').Model} model */
export const elsewhere = (model) => (model.places.length ? 'not measured yet' : 'all members');

/**
 * @typedef {{member: import('./model.js').Member, state: string, level: import('./marks.js').Level, dim: boolean}} Seen how a member is shown
 * @typedef {{app: import('./app.js').App, plan: import('./layout.js').Layout, seen: Seen[], width: number}} Scene
 */

/** @param {import('./pen.js').Pen} pen @param {Scene} scene */
export function drawGround(pen, scene) {
  const {
    app: { model },
    plan,
  } = scene;
  const placeOf = (member) => (member.place == null ? elsewhere(model) : model.places[member.place].name);
  const failed = new Map(plan.blocks.map(({ name }) => [name, 0]));
  for (const { member, state } of scene.seen)
    if (state === 'failed') failed.set(placeOf(member), (failed.get(placeOf(member)) ?? 0) + 1);
  const lost = (block) => !block.alone && failed.get(block.name) === block.members.length;
  const links = plan.lines.map(({ from, to, ms }) => {
    const [one, other] = [plan.blocks[from], plan.blocks[to]];
    return { start: edge(one, other), end: edge(other, one), ms, lost: lost(one) || lost(other) };
  });
  for (const { start, end, lost } of links) pen.line(start, end, lost ? 'bad' : 'line-strong', 1, lost ? [4, 4] : []);
  const taken = [...plan.blocks];
  // A link that has failed gets the first choice of space.
  for (const link of links.sort((a, b) => b.lost - a.lost)) label(pen, link, taken);
  for (const block of plan.blocks) if (!block.alone) place(pen, scene, block, failed.get(block.name) ?? 0);
  const cards = new Map(plan.blocks.filter((block) => block.alone).map((block) => [block.name, block]));
  for (const seen of scene.seen) member(pen, scene, seen, cards.get(seen.member.name));
  pen.fade(1);
}

/** Draws a link's round-trip time at a point where it overlaps nothing, and adds its area to `taken`. */
function label(pen, { start, end, ms, lost }, taken) {
  if (ms == null && !lost) return;
  const words = lost ? 'no response' : trip(ms);
  const width = pen.width(words) + 10;
  const areas = LABEL_POSITIONS.map((along) => ({
    x: start.x + (end.x - start.x) * along - width / 2,
    y: start.y + (end.y - start.y) * along - LABEL_HEIGHT / 2,
    width,
    height: LABEL_HEIGHT,
  }));
  const area = areas.find((it) => !taken.some((other) => overlap(it, other)));
  if (!area) return;
  taken.push(area);
  pen.tag(words, { x: area.x + 5, y: area.y + LABEL_HEIGHT / 2 }, lost ? 'bad-text' : 'quiet');
}

const overlap = (a, b) => a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;

/** Returns the point at which the link to `other` leaves `block`. */
function edge(block, other) {
  const centre = ({ x, y, width, height }) => ({ x: x + width / 2, y: y + height / 2 });
  const [from, to] = [centre(block), centre(other)];
  const length = Math.hypot(to.x - from.x, to.y - from.y) || 1;
  const direction = { x: (to.x - from.x) / length, y: (to.y - from.y) / length };
  const far = reach(block, direction) + 3;
  return { x: from.x + direction.x * far, y: from.y + direction.y * far };
}

/** Draws a location with its name and member counts. If the map has no links, it also shows the distance. */
function place(pen, { app: { model }, plan }, block, failed) {
  const index = model.places.findIndex(({ name }) => name === block.name);
  const here = model.places[model.members.get(model.agent.name)?.place ?? -1];
  const ms = here?.trips[index];
  const away = plan.lines.length || plan.blocks.length < 2 || ms == null ? '' : ms ? `${trip(ms)} away` : 'here';
  const room = block.width - 30 - pen.width(away, 400, 12);
  const inside = model.places[index]?.inside_ms;
  const all = `${many(block.members.length, 'member')}${inside ? `, ${trip(inside)} apart` : ''}`;
  const words = failed
    ? `${count(failed)} of ${count(block.members.length)} failed`
    : pen.width(all, 400, 12) < block.width - 24
      ? all
      : many(block.members.length, 'member');
  pen.box(block, failed > block.members.length / 2 ? 'bad-ground' : 'ground', '', 0, 10);
  pen.text(away, { x: block.x + room + 18, y: block.y + 15 }, 'quiet', 400, 12);
  pen.text(pen.short(block.name, room, 650), { x: block.x + 13, y: block.y + 15 }, 'text', 650, 13.5);
  pen.text(words, { x: block.x + 13, y: block.y + 30 }, failed ? 'bad-text' : 'quiet', 400, 12);
}

/** Draws a member. A member that is a location by itself gets a card with its services. */
function member(pen, { app: { model }, plan }, { member: { name }, level, dim }, card) {
  const spot = plan.spots.get(name);
  if (!spot) return;
  const { width } = plan.cell;
  const text = card ? plan.cell.text || 12.5 : plan.cell.text;
  const radius = text ? text * 0.4 : Math.min(5, width * 0.4);
  if (card) pen.box(card, level === 'bad' ? 'bad-ground' : 'ground', '', 0, 10);
  pen.fade(dim ? 0.25 : 1);
  pen.mark(spot, level, level === 'ok' ? radius * 0.88 : radius * 1.1);
  if (!text) return;
  const weight = card || name === model.agent.name ? 650 : 400;
  const room = card ? card.width - 22 - 0.8 * text : width - 1.8 * text;
  pen.text(
    pen.short(name, room, weight, text),
    { x: spot.x + text * 0.8, y: spot.y + 0.5 },
    { bad: 'bad-text', gone: 'quiet' }[level] ?? 'text',
    weight,
    text,
  );
  if (!card) return;
  pen.text(pen.short(model.describeServices(name) || 'no services', room), { x: spot.x + text * 0.8, y: spot.y + 20 }, 'quiet');
}

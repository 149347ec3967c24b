// Lays out locations and members on the map. It is pure: the same members in the same space give the same map. A tree
// of links joins all locations. Each link's direction comes from the coordinates, and its length from the round-trip
// time.

/** Font sizes for names, in pixels. The largest that fits is used, and determines the row height. */
const NAME_SIZES = [15.5, 12.5, 11];
const ROW = 1.76;
const HEAD = 40;
const PADDING = 12;
/** The outer margin, which leaves room for the frames of items at the edge. */
const EDGE = 2;
/** Minimum width of a location, so that its title fits. */
const PLACE_MIN = 148;
/** The size of a single-member location, which has room for the member's services. */
const CARD = { width: 160, height: 52 };
/** Minimum and maximum length of a link: the label must fit, and very long links waste space. */
const LINE_MIN = 58;
const LINE_MAX = 260;
/** The distance assumed for an unmeasured link, so that it is chosen last. */
const UNKNOWN = 1e6;
/** The gap between locations that are not linked. */
const APART = 16;
/** Spacings for unlabeled dots, used if no font size fits. */
const PITCHES = [20, 16, 14, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3];
/** Aspect ratios for locations, and factors for flattening the map. The pair that allows the longest links wins. */
const SHAPES = [1.4, 2.2, 0.9, 3.2, 0.6, 0.4];
const FLAT = [1, 0.4, 0.1];

/**
 * @typedef {{x: number, y: number}} Point
 * @typedef {{name: string, x: number, y: number, trips: (number|null)[], members: string[]}} Place in milliseconds
 * @typedef {{name: string, members: string[], alone: boolean, columns: number, x: number, y: number, width: number, height: number}} Block
 * @typedef {{from: number, to: number, ms: number|null}} Line a link between two locations; `ms` is null if unmeasured
 * @typedef {{text: number, width: number, height: number}} Cell a member's space; `text` is 0 if its name does not fit
 * @typedef {{cell: Cell, blocks: Block[], lines: Line[], spots: Map<string, Point>}} Layout no lines if they do not fit
 */

/**
 * @param {Place[]} places
 * @param {number} width
 * @param {number} height
 * @param {(size: number) => number} nameWidth the width of the longest name at a font size
 * @returns {Layout}
 */
export function layout(places, width, height, nameWidth) {
  const [inner, high] = [width - 2 * EDGE, height - 2 * EDGE];
  const lines = tree(places);
  const cells = [
    ...NAME_SIZES.map((text) => ({ text, width: nameWidth(text) + 2 * text, height: Math.round(text * ROW) })),
    ...PITCHES.map((pitch) => ({ text: 0, width: pitch, height: pitch })),
  ];
  for (const cell of cells) {
    const tries = SHAPES.flatMap((shape) =>
      FLAT.map((flat) =>
        settle(
          lines,
          directions(places, flat, inner < high),
          places.map((place) => block(place, cell, shape)),
          inner,
          high,
        ),
      ),
    );
    const best = tries.reduce((one, other) => (other.scale > one.scale * 1.5 ? other : one));
    if (best.scale >= 0 || cell === cells.at(-1))
      return { cell, lines: best.scale > 0 ? lines : [], blocks: best.blocks, spots: seat(best.blocks, cell) };
  }
  throw new Error('there is always a smallest cell');
}

/** Builds a minimum spanning tree. Each link starts at a location that is already connected. @returns {Line[]} */
function tree(places) {
  const lines = [];
  const left = new Set(places.keys());
  left.delete(0);
  while (left.size) {
    let best = { from: 0, to: 0, far: Infinity };
    places.forEach(
      (place, from) =>
        left.has(from) ||
        left.forEach((to) => {
          const far = place.trips[to] ?? UNKNOWN;
          if (far < best.far) best = { from, to, far };
        }),
    );
    left.delete(best.to);
    lines.push({ from: best.from, to: best.to, ms: places[best.from].trips[best.to] ?? null });
  }
  return lines;
}

/** Returns the locations' offsets from the center, rotated upright in a tall viewport. @returns {Point[]} */
const directions = (places, flat, tall) =>
  places.map(({ x, y }) => (tall ? { x: y * flat, y: x } : { x, y: y * flat }));

/** @returns {Block} */
function block(place, cell, shape) {
  const count = place.members.length;
  const columns = Math.max(1, Math.min(count, Math.round(Math.sqrt((count * cell.height * shape) / cell.width))));
  const alone = count === 1 && place.members[0] === place.name;
  return {
    name: place.name,
    members: place.members,
    alone,
    columns,
    x: 0,
    y: 0,
    width: alone ? CARD.width : Math.max(columns * cell.width + 2 * PADDING, PLACE_MIN),
    height: alone ? CARD.height : Math.ceil(count / columns) * cell.height + HEAD + PADDING,
  };
}

/** Positions each member within its block. */
function seat(blocks, cell) {
  const spots = new Map();
  for (const { members, columns, alone, x, y } of blocks) {
    members.forEach((name, index) =>
      spots.set(name, {
        x: x + (alone ? 16 : PADDING + (cell.text ? cell.text / 2 : cell.width / 2)) + (index % columns) * cell.width,
        y: y + (alone ? 17 : HEAD + cell.height / 2) + Math.floor(index / columns) * cell.height,
      }),
    );
  }
  return spots;
}

/**
 * Finds the largest scale that fits, in pixels per millisecond. It is 0 if links had to be shortened, and negative if
 * nothing fits.
 */
function settle(lines, spots, blocks, width, height) {
  const taken = blocks.reduce((sum, block) => sum + (block.width + APART) * (block.height + APART), 0);
  if (taken > (width + APART) * (height + APART)) return { scale: -1, blocks: put(spots, blocks, width, height) };
  const at = (scale) => grow(lines, spots, blocks, scale);
  const fits = ({ x, y }) => x.high - x.low <= width && y.high - y.low <= height;
  let [low, high] = [0, LINE_MAX / Math.max(0.01, ...lines.map(({ ms }) => ms ?? 0))];
  if (!fits(extent(at(0), blocks))) {
    const centres = at(0);
    return { scale: press(centres, blocks, width, height) ? 0 : -1, blocks: put(centres, blocks, width, height) };
  }
  if (fits(extent(at(high), blocks))) low = high;
  for (let round = 0; round < 10 && low < high; round++) {
    const scale = (low + high) / 2;
    if (fits(extent(at(scale), blocks))) low = scale;
    else high = scale;
  }
  return { scale: low, blocks: put(at(low), blocks, width, height) };
}

/** Places each location in turn at the end of its link. @returns {Point[]} */
function grow(lines, spots, blocks, scale) {
  const centres = spots.map(() => ({ x: 0, y: 0 }));
  for (const { from, to, ms } of lines) {
    const [x, y] = [spots[to].x - spots[from].x, spots[to].y - spots[from].y];
    const length = Math.hypot(x, y) || 1;
    const way = { x: x / length, y: y / length };
    const far = reach(blocks[from], way) + Math.max(LINE_MIN, (ms ?? 0) * scale) + reach(blocks[to], way);
    centres[to] = { x: centres[from].x + way.x * far, y: centres[from].y + way.y * far };
  }
  for (let round = 0; round < 100 && separate(centres, blocks); round++);
  return centres;
}

/** Squeezes blocks into a space that is too small for all links. Returns false if they still overlap. */
function press(centres, blocks, width, height) {
  if (blocks.some((block) => block.width > width || block.height > height)) return false;
  const { x, y } = extent(centres, blocks);
  const within = (value, size, all) => Math.min(all - size / 2, Math.max(size / 2, value));
  for (const centre of centres)
    Object.assign(centre, { x: centre.x - (x.low + x.high - width) / 2, y: centre.y - (y.low + y.high - height) / 2 });
  for (let round = 0; round < 120; round++) {
    centres.forEach((centre, index) =>
      Object.assign(centre, {
        x: within(centre.x, blocks[index].width, width),
        y: within(centre.y, blocks[index].height, height),
      }),
    );
    if (!separate(centres, blocks)) return true;
  }
  return false;
}

/** Pushes overlapping blocks apart along the axis of least overlap. Returns false if none overlapped. */
function separate(centres, blocks) {
  let some = false;
  centres.forEach((one, i) =>
    centres.slice(0, i).forEach((other, j) => {
      const over = {
        x: (blocks[i].width + blocks[j].width) / 2 + APART - Math.abs(one.x - other.x),
        y: (blocks[i].height + blocks[j].height) / 2 + APART - Math.abs(one.y - other.y),
      };
      if (over.x <= 0.5 || over.y <= 0.5) return;
      const axis = over.x < over.y ? 'x' : 'y';
      const push = (over[axis] / 2) * (one[axis] < other[axis] ? 1 : -1);
      one[axis] -= push;
      other[axis] += push;
      some = true;
    }),
  );
  return some;
}

/** Returns the distance from a block's center to its edge. @param {Block} block @param {Point} way a unit vector */
export const reach = (block, way) =>
  Math.min(block.width / 2 / Math.abs(way.x || 1e-9), block.height / 2 / Math.abs(way.y || 1e-9));

/** Returns the bounding box of the blocks. */
function extent(centres, blocks) {
  const along = (axis, size) => ({
    low: Math.min(...centres.map((centre, index) => centre[axis] - blocks[index][size] / 2)),
    high: Math.max(...centres.map((centre, index) => centre[axis] + blocks[index][size] / 2)),
  });
  return { x: along('x', 'width'), y: along('y', 'height') };
}

/** Returns the blocks at their final positions, centered in the available space. */
function put(centres, blocks, width, height) {
  const { x, y } = extent(centres, blocks);
  return blocks.map((block, index) => ({
    ...block,
    x: EDGE + Math.round(centres[index].x - block.width / 2 + (width - x.high - x.low) / 2),
    y: EDGE + Math.round(centres[index].y - block.height / 2 + (height - y.high - y.low) / 2),
  }));
}

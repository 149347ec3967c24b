// One shape per level, for both the map and lists. The shapes differ so that users need not distinguish colors.

/** @typedef {'ok'|'warn'|'bad'|'gone'|'note'} Level */

/** @type {Record<Level, string>} SVG paths in a 10 by 10 box */
export const SHAPES = {
  ok: 'M5 1a4 4 0 1 0 0 8a4 4 0 1 0 0-8Z',
  warn: 'M5 0L10 5L5 10L0 5Z',
  bad: 'M2 .3L5 3.3L8 .3L9.7 2L6.7 5L9.7 8L8 9.7L5 6.7L2 9.7L.3 8L3.3 5L.3 2Z',
  note: 'M1.5 .5L9 5L1.5 9.5Z',
  gone: 'M5 1a4 4 0 1 0 0 8a4 4 0 1 0 0-8ZM5 2.6a2.4 2.4 0 1 1 0 4.8a2.4 2.4 0 1 1 0-4.8Z',
};

/** @type {Record<string, Level>} the level of each state of a member, check or voter */
export const LEVELS = {
  alive: 'ok',
  suspect: 'warn',
  unreachable: 'warn',
  failed: 'bad',
  left: 'gone',
  passing: 'ok',
  warning: 'warn',
  critical: 'bad',
  leads: 'ok',
  follows: 'ok',
  learns: 'gone',
  rests: 'warn',
};

const SVG = 'http://www.w3.org/2000/svg';

/**
 * Creates the icon for a level. The adjacent text conveys the same information, so the icon has no label.
 * @param {Level} level
 */
export function mark(level) {
  const svg = document.createElementNS(SVG, 'svg');
  svg.setAttribute('viewBox', '0 0 10 10');
  svg.setAttribute('class', `mark ${level}`);
  svg.setAttribute('aria-hidden', 'true');
  const path = document.createElementNS(SVG, 'path');
  path.setAttribute('d', SHAPES[level]);
  path.setAttribute('fill-rule', 'evenodd');
  svg.append(path);
  return svg;
}

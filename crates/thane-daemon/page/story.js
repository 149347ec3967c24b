// Condenses changes into a history. Related changes form one item, which also notes a quick recovery.

import { names as listed, many, span } from './words.js';

/** Changes with the same kind and reason form one item if they are at most this far apart. */
const TOGETHER_MS = 10_000;
/** These kinds affect the map, but do not appear in the history. */
const SILENT = ['suspect', 'cleared', 'located'];
/** A recovery within this time is merged into the failure's item. */
const SOON_MS = 120_000;

/**
 * @typedef {import('./model.js').Change} Change
 * @typedef {{
 *   key: string, kind: string, at: number, until: number, about: Set<string>, why: string, change: Change,
 *   away: Map<string, number>, longest: number,
 * }} Item `away` has the time at which each member or instance went down, and `longest` the longest outage
 */

/**
 * Builds the history, newest item first.
 * @param {Change[]} history
 * @returns {Item[]}
 */
export function story(history) {
  /** @type {Item[]} */
  const items = [];
  for (const change of history) {
    if (SILENT.includes(change.kind) || change.quiet) continue;
    const about = change.members ?? [change.member ?? change.name ?? ''];
    const returned = ['back', 'reachable'].includes(change.kind) || (change.kind === 'check' && change.state === 'passing');
    const rest = returned ? about.filter((name) => !close(items, change, name)) : about;
    if (!rest.length) continue;
    const last = items.at(-1);
    if (last && belongs(last, change)) {
      for (const name of rest) last.about.add(name);
      last.until = change.at;
    } else {
      items.push({
        key: String(change.number),
        kind: change.kind,
        at: change.at,
        until: change.at,
        about: new Set(rest),
        why: change.why ?? '',
        change,
        away: new Map(),
        longest: 0,
      });
    }
    const item = /** @type {Item} */ (items.at(-1));
    if (['failed', 'unreachable', 'left', 'check'].includes(change.kind) && !returned)
      for (const name of rest) item.away.set(who(change, name), change.at);
  }
  return items.reverse();
}

/** A member may run several instances of a service. */
const who = (change, name) => (change.service ? `${name}/${change.id}` : name);

/** Records a recovery in the item that reported the loss. Returns false if that item is too old. */
function close(items, change, name) {
  const returned = who(change, name);
  for (let index = items.length - 1; index >= 0 && change.at - items[index].until < SOON_MS; index--) {
    const item = items[index];
    if (item.away.has(returned) && item.change.service === change.service) {
      item.longest = Math.max(item.longest, change.at - (item.away.get(returned) ?? 0));
      item.away.delete(returned);
      return true;
    }
  }
  return false;
}

function belongs(item, change) {
  // Each mark of the same member is a separate outage.
  if (change.kind === 'unreachable' && change.members.some((name) => item.about.has(name))) return false;
  const same = ['kind', 'why', 'service', 'state', 'key'].every((field) => item.change[field] === change[field]);
  return same && change.kind !== 'event' && change.kind !== 'leader' && change.at - item.until < TOGETHER_MS;
}

/**
 * Describes an item with a level, a headline and a reason.
 * @param {Item} item
 * @param {import('./model.js').Model} model
 * @returns {{level: import('./marks.js').Level, what: string, why: string}}
 */
export function tell(item, model) {
  const them = group([...item.about], model);
  const several = item.about.size > 1;
  const over = item.away.size === 0 && item.longest > 0;
  const after = `${several ? 'up to ' : ''}${span(item.longest)}`;
  const some = !over && item.longest > 0 ? `; ${item.about.size - item.away.size} came back` : '';
  const { change } = item;
  switch (item.kind) {
    case 'failed':
      return over
        ? { level: 'ok', what: `${them} failed and came back after ${after}`, why: item.why }
        : { level: 'bad', what: `${them} failed`, why: item.why + some };
    case 'unreachable':
      return over
        ? { level: 'ok', what: `${them} ${several ? 'were' : 'was'} unreachable for ${after}`, why: item.why }
        : { level: 'warn', what: `${them} became unreachable`, why: item.why + some };
    case 'reachable':
      return { level: 'ok', what: `${them} became reachable again`, why: item.why };
    case 'left':
      return over
        ? { level: 'ok', what: `${them} restarted`, why: `down for ${after}` }
        : { level: 'gone', what: `${them} left`, why: item.why + some };
    case 'back':
      return { level: 'ok', what: `${them} came back`, why: item.why };
    case 'joined':
      return { level: 'ok', what: `${them} joined`, why: item.why };
    case 'updated':
      return { level: 'note', what: `${them} changed tags`, why: '' };
    case 'forgotten':
      return { level: 'gone', what: `${them} removed from the member list`, why: item.why };
    case 'check': {
      if (change.state === 'passing') return { level: 'ok', what: `${change.service} is healthy again on ${them}`, why: '' };
      const verb = change.state === 'critical' ? 'is failing' : 'has a warning';
      return over
        ? {
            level: 'ok',
            what: `${change.service} on ${them} was unhealthy for ${after}`,
            why: said(change),
          }
        : {
            level: change.state === 'critical' ? 'bad' : 'warn',
            what: `${change.service} ${verb} on ${them}`,
            why: said(change),
          };
    }
    case 'registered':
      return { level: 'note', what: `${change.service} registered on ${them}`, why: '' };
    case 'deregistered':
      return { level: 'note', what: `${change.service} deregistered from ${them}`, why: '' };
    case 'leader':
      return { level: 'note', what: `${change.member} became the Raft leader`, why: item.why };
    case 'event':
      return { level: 'note', what: `${change.name} ${change.payload}`, why: '' };
    case 'key':
      return {
        level: 'note',
        what: `${change.key} ${change.action === 'put' ? 'written' : 'deleted'}`,
        why: '',
      };
    default:
      return { level: 'note', what: `${item.kind} ${them}`, why: item.why };
  }
}

/** Formats a check's name and output. */
const said = ({ check = '', output = '' }) => [check, output].filter(Boolean).join(': ');

/** Lists a few names, or else gives the count and any location that they all share. */
function group(about, model) {
  if (about.length <= 3) return listed(about);
  const places = new Set(about.map((name) => model.members.get(name)?.place));
  const [place] = places;
  return places.size === 1 && place != null && model.places.length > 1
    ? `${many(about.length, 'member')} in ${model.places[place].name}`
    : many(about.length, 'member');
}

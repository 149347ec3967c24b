// The state that the agent has reported: the current cluster, and its history.

import { LEVELS } from './marks.js';
import { byName } from './words.js';

/** Maximum number of changes kept in memory. */
const HISTORY_MAX = 5000;

/**
 * @typedef {{name: string, addr: string, state: string, since: number, place: number|null, ms: number|null, tags: Object<string, string>}} Member
 * @typedef {{member: string, id: string, port: number, external?: boolean, tags?: string[], state: string, check?: string, output?: string, since?: number}} Instance
 * @typedef {{name: string, x: number, y: number, trips: (number|null)[], inside_ms: number|null}} Place
 * @typedef {{number: number, at: number, kind: string, members?: string[], why?: string, by?: string[], [more: string]: any}} Change
 * @typedef {{group: number, member: string, state: string, behind?: number, write_100us: number, problem?: string}} Voter
 * @typedef {{name: string, order: string, messages: number, bytes: number, differs: number}} Topic
 * @typedef {{keys: number, bytes: number, conflicts: number, to_come: number, differs: number, kept: boolean, freshness: string, age_s: number}} Store
 * @typedef {{severity: string, kind: string, subject: string, what: string, remedy: string, since?: number}} Finding
 */

/** A member's state after each kind of change. */
const BECOMES = {
  joined: 'alive',
  back: 'alive',
  cleared: 'alive',
  suspect: 'suspect',
  unreachable: 'unreachable',
  reachable: 'alive',
  failed: 'failed',
  left: 'left',
  forgotten: 'forgotten',
};
/** A member's state before each kind of change, for times with no older change on record. */
const WAS = {
  joined: 'unknown',
  back: 'failed',
  cleared: 'suspect',
  suspect: 'alive',
  unreachable: 'alive',
  reachable: 'unreachable',
  failed: 'alive',
  left: 'alive',
  forgotten: 'failed',
};

/** These changes happen while a member is listed as alive, so they do not reset the time of its last change. */
const TRANSIENT = ['suspect', 'cleared', 'unreachable', 'reachable'];

/** A change of tags leaves the member's state as it was. */
const SAME_STATE = 'updated';

/** Defaults for the fields that the agent omits from a member. */
const UNKNOWN = { addr: '', state: 'alive', since: 0, place: null, ms: null, tags: {} };

export class Model {
  constructor() {
    this.agent = { name: '', version: '', since: 0, played: '', consul_space: '', key_space: '' };
    /** @type {Map<string, Member>} */
    this.members = new Map();
    /** @type {Map<string, Map<string, Instance>>} */
    this.services = new Map();
    /** @type {Place[]} */
    this.places = [];
    /** @type {Change[]} oldest first */
    this.history = [];
    /** The history is complete from this time on. */
    this.known = 0;
    /** @type {Finding[]} */
    this.findings = [];
    /** @type {{works: boolean, has_quorum: boolean, may_fail: number, voters: Voter[]}|null} null if there are no voters */
    this.order = null;
    /** @type {Map<string, Topic>} */
    this.topics = new Map();
    /** @type {Store|null} */
    this.store = null;
    /** @type {number|null} null until this agent or another has reported its replica */
    this.consistent_keys = null;
    /** @type {{freshness: string, age_s: number} | null} */
    this.catalog = null;
    /** @type {{with: string, at: number, same: boolean}|null} whom the agent has compared its list with */
    this.compared = null;
    this.ready = false;
    /** @type {number|null} when a simulation or recording ended; the clock stops there */
    this.until = null;
    /** How far the agent's clock is ahead of the browser's. */
    this.ahead = 0;
    /** Incremented whenever the layout must change, as when a member is added or removed. */
    this.roster = 0;
  }

  /** Returns the time on the agent's clock, which all timestamps use. */
  now() {
    return this.until ?? Date.now() + this.ahead;
  }

  /** Applies one event from the stream. */
  take(kind, body) {
    if (body.now) this.ahead = body.now - Date.now();
    if (kind === 'all') this.begin(body);
    if (kind === 'change') this.change(body);
    if (kind === 'pulse') this.pulse(body);
  }

  begin(all) {
    this.agent = all.agent;
    this.known = all.known_since;
    this.topics.clear();
    const members = all.members.map((member) => ({ ...UNKNOWN, ...member, tags: all.tags[member.tags] }));
    this.members = new Map(members.sort((a, b) => byName(a.name, b.name)).map((member) => [member.name, member]));
    this.services = new Map(
      all.services.map((service) => [
        service.name,
        new Map(service.instances.map((instance) => [keyOf(instance), { state: 'passing', ...instance }])),
      ]),
    );
    this.history = all.history.map(complete);
    this.places = all.places;
    this.roster++;
    this.pulse(all);
    this.ready = true;
  }

  /** Applies a summary update, which contains only the parts and topics that have changed. */
  pulse(parts) {
    for (const topic of parts.topics ?? []) {
      if (topic.gone) this.topics.delete(topic.name);
      else this.topics.set(topic.name, topic);
    }
    for (const part of /** @type {const} */ (['findings', 'order', 'store', 'consistent_keys', 'catalog', 'compared', 'until'])) {
      if (part in parts) this[part] = parts[part];
    }
  }

  /** @param {Change} change */
  change(change) {
    this.history.push(complete(change));
    if (this.history.length > HISTORY_MAX) this.history.splice(0, HISTORY_MAX / 10);
    if (change.kind in BECOMES || change.kind === SAME_STATE) this.moved(change);
    if (change.kind === 'located') this.located(change);
    if (change.service) this.served(change);
  }

  /** Applies a state change. New members go last, so that the others keep their positions. @param {Change} change */
  moved({ kind, at, members = [], new: strangers = [] }) {
    const state = BECOMES[kind];
    const known = this.members.size;
    for (const member of strangers) this.members.set(member.name, { ...UNKNOWN, ...member });
    for (const name of kind === SAME_STATE ? [] : members) {
      const member = this.members.get(name);
      if (state === 'forgotten') this.members.delete(name);
      else if (member) Object.assign(member, { state, since: TRANSIENT.includes(kind) ? member.since : at });
    }
    if (this.members.size !== known) this.roster++;
  }

  /** Applies new locations and round-trip times. @param {Change} change */
  located({ located, places }) {
    let moved = !!places;
    if (places) this.places = places;
    for (const { name, place = null, ms = null } of located) {
      const member = this.members.get(name);
      if (!member) continue;
      moved ||= member.place !== place;
      Object.assign(member, { place, ms });
    }
    if (moved) this.roster++;
  }

  /** Applies the registration, removal or health change of a service instance. @param {Change} change */
  served({ kind, at, service, member, id, port, external, tags, state = 'passing', check, output }) {
    const instances = this.services.get(service) ?? new Map();
    const key = keyOf({ member, id });
    if (kind === 'deregistered') instances.delete(key);
    else instances.set(key, { member, id, port, external, tags, state, check, output, since: at });
    if (instances.size) this.services.set(service, instances);
    else this.services.delete(service);
  }

  /** Returns each member's state at a past time, as far back as the history goes. @returns {Map<string, string>} */
  statesAt(time) {
    const states = new Map([...this.members.values()].map((member) => [member.name, member.state]));
    for (let index = this.history.length - 1; index >= 0 && this.history[index].at > time; index--) {
      const { kind, members } = this.history[index];
      if (kind in WAS) for (const name of members ?? []) states.set(name, WAS[kind]);
    }
    return states;
  }

  /**
   * Counts a service's usable instances. Its level is bad if there are none.
   * @returns {{name: string, well: number, all: number, level: import('./marks.js').Level}}
   */
  health(name) {
    const instances = [...(this.services.get(name)?.values() ?? [])];
    const well = instances.filter((it) => it.state === 'passing' && this.isUp(it)).length;
    return { name, well, all: instances.length, level: well === instances.length ? 'ok' : well ? 'warn' : 'bad' };
  }

  /** Whether an instance's machine is alive. For an external node, only its checks can tell. @param {Instance} instance */
  isUp(instance) {
    return instance.external || this.members.get(instance.member)?.state === 'alive';
  }

  /** Returns the names of the members that run an instance whose checks do not pass. @returns {Set<string>} */
  ailing() {
    const instances = [...this.services.values()].flatMap((instances) => [...instances.values()]);
    return new Set(instances.filter((it) => it.state !== 'passing' && !it.external).map((it) => it.member));
  }

  /** Lists a member's services with the unhealthy ones first, so that a truncated list still shows them. */
  describeServices(name) {
    const isWell = ({ instance }) => Number(instance.state === 'passing');
    return this.servicesOf(name)
      .sort((a, b) => isWell(a) - isWell(b))
      .map((it) => (isWell(it) ? it.service : `${it.service} ${it.instance.state}`))
      .join(', ');
  }

  /** Returns a member's services. @returns {{service: string, instance: Instance}[]} */
  servicesOf(name) {
    const found = [];
    for (const [service, instances] of this.services) {
      for (const instance of instances.values()) if (instance.member === name) found.push({ service, instance });
    }
    return found;
  }
}

/** Returns a member's level. A live member is fine only if its services are. @param {string} state @param {boolean} isAiling */
export const levelOf = (state, isAiling) => (state === 'alive' && isAiling ? 'warn' : LEVELS[state]);

/** Fills in the state of a passing check, which the agent omits. @param {Change} change @returns {Change} */
const complete = (change) => (change.kind === 'check' ? { state: 'passing', ...change } : change);

/** A member may have several instances of a service. */
const keyOf = ({ member, id }) => `${member}\n${id}`;

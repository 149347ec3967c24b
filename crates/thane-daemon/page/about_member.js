// Details of a member: the output of `thane explain`, its services, and what it advertises.

import { check } from './about_service.js';
import { h } from './dom.js';
import { mark } from './marks.js';
import { levelOf } from './model.js';
import { ago, clock, names, shell, span, trip } from './words.js';

/** @param {import('./app.js').App} app @param {string} name */
export function aboutMember(app, name) {
  const { model } = app;
  const it = model.members.get(name);
  const found = app.detail;
  const evidence = (found?.evidence ?? []).map((piece) => ({ ...piece, at: Date.parse(piece.at) }));
  const services = model.servicesOf(name);
  return { looks: [it, found, services], make };

  function make() {
    if (!it) return h('p', {}, `No member is named ${name}. It may have been removed from the member list.`);
    const level = levelOf(it.state, model.ailing().has(name));
    const marked = it.state === 'unreachable' && found?.member.unreachable_since;
    const since = marked ? Date.parse(marked) : it.since;
    return h(
      'div',
      {},
      h('h2', {}, name),
      h(
        `p.state.${level}`,
        {},
        mark(level),
        it.state === 'alive'
          ? `alive for ${span(model.now() - it.since)}${level === 'ok' ? '' : ', with a failing check'}`
          : `${it.state} ${ago(model.now() - since)}`,
      ),
      found && [
        found.advice.map((advice) => h('p.advice', {}, advice)),
        it.state !== 'alive' && witnessed(),
        h('h3', {}, 'State changes'),
        h(
          'ol.evidence',
          {},
          evidence.map((piece, index) => step(piece, evidence[index - 1])),
        ),
        found.last_answer &&
          h(
            'p.quiet',
            {},
            answered(found),
          ),
      ],
      services.length > 0 && [
        h('h3', {}, 'Services'),
        h(
          'ul.checks',
          {},
          services.map(({ service, instance }) => check(app, service, `service/${service}`, instance)),
        ),
      ],
      h('h3', {}, 'Details'),
      fields({ address: it.addr, 'round trip': trip(it.ms), ...it.tags }),
      found?.identity && [h('h3', {}, 'Identity'), identity(found.identity)],
      h('p.command', {}, 'Command line: ', h('code', {}, `thane explain ${shell(name)}`)),
    );
  }

  /** Lists the locations that tried to reach it. Several locations rule out a single broken link. */
  function witnessed() {
    const witnesses = found.evidence
      .flatMap((piece) => [...piece.by, ...(piece.probe?.relays ?? [])])
      .map((witness) => model.members.get(witness)?.place);
    const places = new Set(witnesses.filter((place) => place != null).map((place) => model.places[place].name));
    return (
      places.size > 0 &&
      model.members.size > model.places.length &&
      h('p', {}, `Unreachable from ${names([...places], 6)}.`)
    );
  }
}

/** Renders the fields that have a value. */
function fields(all) {
  const known = Object.entries(all).filter(([, value]) => value != null);
  return h(
    'dl',
    {},
    known.flatMap(([key, value]) => [h('dt', {}, key), h('dd', {}, value)]),
  );
}

/** Renders its role, and its key and join token as `thane identity list` abbreviates them. */
function identity({ identity: status, role, key, token }) {
  return fields({ status, role, key: key?.slice(0, 12), 'join token': token?.slice(0, 12) });
}

/** Describes when and how it last responded to a probe from the agent. */
function answered({ agent, last_answer: { at, rtt_ms: ms, way } }) {
  const how = ms != null ? `with a round trip of ${trip(ms)}` : way === 'tcp-only' ? 'over TCP only' : 'late or indirectly';
  return `Last responded to ${agent} at ${clock(Date.parse(at))}, ${how}.`;
}

/** Renders a state change, with the time since the previous one. */
function step(piece, before) {
  const level = /** @type {import('./marks.js').Level} */ (
    { alive: piece.kind === 'silent' ? 'warn' : 'ok', suspect: 'warn', dead: 'bad' }[piece.state] ?? 'gone'
  );
  const gap = before && piece.at - before.at < 600_000 ? `+${span(piece.at - before.at)}` : '';
  return h('li', {}, mark(level), h('time', {}, clock(piece.at), gap && h('small', {}, gap)), h('p', {}, piece.text));
}

// The overall status. It has a fixed size, so that the layout does not shift when it changes.

import { each, h, say } from './dom.js';
import { mark } from './marks.js';
import { signIn } from './sign_in.js';
import { hasToken } from './stream.js';
import { ago, clock, count, many } from './words.js';

const COLOURS = { ok: '#16807f', warn: '#d98a00', bad: '#d1432c', gone: '#7d8796' };

/** @param {import('./app.js').App} app */
export function verdict(app) {
  const sign = h('span.sign');
  const words = h('span', { role: 'status' });
  const detail = h('p');
  const element = document.getElementById('verdict');
  element?.replaceChildren(h('h1', {}, sign, words), detail, signIn());

  function draw() {
    const [level, headline, more] = sentence(app);
    element?.setAttribute('data-level', level);
    each(sign, [level], String, String, mark);
    say(words, headline);
    say(detail, more);
    document.title = `${headline} – ${app.model.agent.name || 'Thane'}`;
    document.querySelector('link[rel=icon]')?.setAttribute('href', icon(level));
  }

  return { draw };
}

/** @returns {[import('./marks.js').Level, string, string]} */
function sentence({ model, link, heard, at }) {
  if (link === 'loading') return ['gone', 'Connecting to the agent …', ''];
  if (link === 'refused')
    return [
      'bad',
      'Authentication required',
      hasToken()
        ? 'The agent refused the token. It must be valid, and its policy must allow operator read.'
        : 'Enter a token, or run "thane ui" and open the URL that it prints.',
    ];
  if (link === 'gone') {
    return [
      'bad',
      `${model.agent.name || 'The agent'} is not responding`,
      model.ready
        ? `Showing data from ${clock(heard)}. Reconnecting automatically. Other agents may have newer data.`
        : 'Retrying automatically.',
    ];
  }
  if (at != null) {
    const then = [...model.statesAt(at).values()];
    const with_ = (state) => count(then.filter((it) => it === state).length);
    return [
      'gone',
      `Cluster state at ${clock(at)}`,
      `${ago(model.now() - at)}: ${with_('alive')} alive, ${with_('failed')} failed.`,
    ];
  }
  const { findings, compared } = model;
  const members = [...model.members.values()];
  const played = model.agent.played && `${model.agent.played}${model.until ? `, which ended at ${clock(model.until)}` : ''}. `;
  // A comparison counts only if that member is still alive, and no member has changed state since.
  const isCurrent =
    compared?.same && model.members.get(compared.with)?.state === 'alive' && members.every((it) => it.since <= compared.at);
  const seen = `${played || ''}${model.agent.name} ${model.until ? 'saw' : 'sees'} ${count(members.filter((it) => it.state === 'alive').length)} of ${many(members.length, 'member')} alive${
    isCurrent ? `, and ${compared.with} agrees` : ''
  }.`;
  if (members.length === 1)
    return ['gone', `${model.agent.name} is alone`, `To add a member, run on another host: thane agent -retry-join=${members[0].addr}`];
  if (!findings.length)
    return [
      'ok',
      'No problems found',
      `${seen} ${model.services.size ? `${many(model.services.size, 'service')}, all healthy.` : ''}`,
    ];
  const errors = findings.filter((it) => it.severity === 'error').length;
  const warnings = findings.length - errors;
  const counts = [errors && many(errors, 'error'), warnings && many(warnings, 'warning')].filter(Boolean).join(', ');
  const level = errors ? 'bad' : 'warn';
  // A failed member or location is usually the cause of the other errors.
  const worst = findings.find((it) => it.severity === 'error' && /^(member|place)/.test(it.kind)) ?? findings[0];
  return [level, outage(model.order) ?? worst.what, findings.length > 1 ? `${counts}. ${seen}` : seen];
}

/** Describes voters that cannot commit writes. @param {import('./model.js').Model['order']} order */
function outage(order) {
  if (!order || order.works) return null;
  return `${order.has_quorum ? 'No Raft leader' : 'Quorum lost'}: locks and consistent keys are unavailable`;
}

/** Builds a favicon with the same shape, so that the status is visible from the tab bar. */
function icon(level) {
  const svg = mark(level);
  svg.setAttribute('xmlns', 'http://www.w3.org/2000/svg');
  svg.setAttribute('fill', COLOURS[level]);
  return `data:image/svg+xml,${encodeURIComponent(svg.outerHTML)}`;
}

// Current problems and their fixes, as `thane doctor` finds them.

import { each, h, say } from './dom.js';
import { mark } from './marks.js';
import { ago } from './words.js';

/** The number of findings shown until the user asks for all. */
const SHOWN = 4;

/** @param {import('./app.js').App} app */
export function wrong(app) {
  const { model } = app;
  const list = h('ul');
  const more = h('button.link', {
    type: 'button',
    onclick: () => {
      all = !all;
      draw();
    },
  });
  const element = h('section.wrong', { 'aria-label': 'Problems' }, list, more);
  let all = false;

  function draw() {
    const findings = app.at == null ? model.findings : [];
    element.hidden = !findings.length;
    more.hidden = findings.length <= SHOWN;
    say(more, all ? 'Show fewer' : `Show all ${findings.length}`);
    const since = (it) => (it.since ? ago(model.now() - it.since) : '');
    each(
      list,
      all ? findings : findings.slice(0, SHOWN),
      (it) => `${it.kind} ${it.subject}`,
      (it) => `${it.what} ${it.remedy} ${since(it)}`,
      (it) =>
        h(
          'li',
          {},
          mark(it.severity === 'error' ? 'bad' : 'warn'),
          h(
            'div',
            {},
            h('a', { href: app.href(target(it, model)) }, it.what),
            h('p', {}, it.remedy, ' ', h('small', {}, since(it))),
          ),
        ),
    );
  }

  return { element, draw };
}

/** Returns the view that explains a finding. */
function target({ kind, subject }, model) {
  if (kind === 'members') return { view: 'map', find: subject };
  if (kind.startsWith('member-')) return { show: `member/${subject}` };
  if (kind.startsWith('service-')) return { show: `service/${subject}` };
  if (kind.startsWith('place-')) return { view: 'map', find: subject };
  if (kind.startsWith('kv-')) return { view: 'store' };
  if (/^(consistent|sessions|order|http-kv)-/.test(kind)) return { view: 'locks' };
  if (kind.startsWith('topic-')) return { view: 'topics' };
  return model.members.has(subject) ? { show: `member/${subject}` } : { view: 'members' };
}

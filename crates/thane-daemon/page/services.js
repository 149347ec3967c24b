// All services with their health, and the reason for any that are unhealthy.

import { each, h, say } from './dom.js';
import { finder } from './find.js';
import { mark } from './marks.js';
import { preparedQueries } from './queries.js';
import { byName, count, names, span } from './words.js';

/** @param {import('./app.js').App} app */
export function services(app) {
  const { model } = app;
  const list = h('ul.services');
  const notice = h('p');
  const queries = preparedQueries(app);
  const element = h('section.list', { 'aria-label': 'Services' }, notice, list, queries.element);

  function draw() {
    queries.draw();
    const warning = freshness(model.catalog);
    say(notice, warning);
    notice.hidden = !warning;
    const meant = finder(model, app.find);
    const found = (model.catalog?.freshness === 'loading' ? [] : [...model.services.keys()])
      .map((name) => ({ ...model.health(name), reason: reason(name) }))
      .filter(
        ({ name }) =>
          !meant || [...(model.services.get(name)?.values() ?? [])].some((it) => !it.external && meant(model.members.get(it.member))),
      );
    found.sort((a, b) => a.well / a.all - b.well / b.all || byName(a.name, b.name));
    each(
      list,
      found,
      (it) => it.name,
      (it) => JSON.stringify([it, app.show === `service/${it.name}`]),
      (it) =>
        h(
          'li',
          {},
          h(
            'a',
            { href: app.href({ show: `service/${it.name}` }), 'aria-current': app.show === `service/${it.name}` },
            mark(it.level),
            h('b', {}, it.name),
            h('span', {}, `${count(it.well)} of ${count(it.all)}`),
          ),
          it.reason && h('p', {}, it.reason),
        ),
    );
  }

  /** Returns the output of the worst check, or names the members that are down. */
  function reason(name) {
    const instances = [...(model.services.get(name)?.values() ?? [])];
    const failing = instances
      .filter((it) => it.state !== 'passing' && model.isUp(it))
      .sort((a) => (a.state === 'critical' ? -1 : 1));
    const gone = instances.filter((it) => !model.isUp(it)).map((it) => it.member);
    return failing.length
      ? `${failing[0].member}: ${failing[0].output || `${failing[0].check} is ${failing[0].state}`}`
      : gone.length
        ? `${names(gone)} ${gone.length > 1 ? 'are' : 'is'} unavailable`
        : '';
  }

  return { element, draw };
}

/** Explains why the list may be incomplete. @param {import('./model.js').Model['catalog']} catalog */
function freshness(catalog) {
  if (catalog?.freshness === 'loading') return 'Loading. This agent is still copying the catalog from another member.';
  if (catalog?.freshness !== 'stale') return '';
  return `Stale for ${span(catalog.age_s * 1000)}: this agent has lost contact with other members, and may be missing changes.`;
}

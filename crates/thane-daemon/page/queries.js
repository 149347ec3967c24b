// The prepared queries, below the services.

import { each, h } from './dom.js';
import { poll } from './poll.js';
import { byName } from './words.js';

/** @param {import('./app.js').App} app */
export function preparedQueries(app) {
  const list = h('ul.queries');
  const element = h('div', { hidden: true }, h('h2', {}, 'Prepared queries'), list);
  const latest = poll(app);

  function draw() {
    const { catalog } = app.model;
    if (!catalog || catalog.freshness === 'loading') return;
    const queries = latest('query').body;
    if (!queries) return;
    element.hidden = !queries.length;
    each(
      list,
      queries.sort((a, b) => byName(a.Name, b.Name)),
      (query) => query.ID,
      (query) => JSON.stringify(query),
      (query) => h('li', {}, h('b', {}, title(query)), h('p', {}, description(query))),
    );
  }

  return { element, draw };
}

function title({ ID, Name, Template }) {
  return Template.Type ? `${Name}*` : Name || ID;
}

function description({ ID, Service, Shadowed }) {
  const { NearestN, Datacenters, Targets } = Service.Failover;
  const failover = [
    ...(NearestN ? [NearestN > 1 ? `the ${NearestN} nearest cells` : 'the nearest cell'] : []),
    ...(Datacenters ?? []),
    ...(Targets ?? []).map((target) => target.Datacenter),
  ];
  return [
    `Returns ${Service.Service}${Service.Tags ? ` with the tags ${Service.Tags.join(', ')}` : ''}.`,
    failover.length ? `Fails over to ${failover.join(', then ')}.` : '',
    Shadowed ? `A newer query has the same name, so this one is found only by its ID, ${ID}.` : '',
  ]
    .filter(Boolean)
    .join(' ');
}

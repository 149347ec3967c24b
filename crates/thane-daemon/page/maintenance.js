// Maintenance mode for the instances of a service. Only an instance's own agent can change it.

import { h } from './dom.js';

/** @param {import('./app.js').App} app @param {boolean} hasOthers whether other members run the service too */
export function maintenance(app, hasOthers) {
  if (!app.detail?.may_write) return null;
  const { instances } = app.detail;
  if (!instances.length && !hasOthers) return null;
  return [
    h('h3', {}, 'Maintenance'),
    instances.map((it) =>
      h(
        'div.own',
        {},
        h('p', {}, h('b', {}, it.id), it.maintenance == null ? ` on ${app.model.agent.name}` : ` is in maintenance: ${it.maintenance}`),
        h('button.quiet', { type: 'button', onclick: () => app.begin(form(app, it)) }, verb(it)),
      ),
    ),
    hasOthers && h('p.quiet', {}, "For an instance on another member, open that member's web UI, or run ", h('code', {}, 'thane services maint'), ' there.'),
  ];
}

const verb = (instance) => (instance.maintenance == null ? 'Start maintenance' : 'End maintenance');

function form(app, instance) {
  const starts = instance.maintenance == null;
  const reason = h('input', { type: 'text', autocomplete: 'off' });
  const effect = starts ? 'will no longer be returned' : 'will be returned again, if its checks pass,';
  const fields = [h('p', {}, `${instance.id} ${effect} by DNS and by queries for healthy instances.`), starts && h('label', {}, 'Reason', reason)];
  return app.makeForm(fields, verb(instance), async () => {
    const query = new URLSearchParams({ enable: String(starts), reason: reason.value });
    return (await app.change('PUT', `agent/service/maintenance/${encodeURIComponent(instance.id)}?${query}`))?.text;
  });
}

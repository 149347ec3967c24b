// Topics, and the voters that order some of them.

import { each, h, row } from './dom.js';
import { mark } from './marks.js';
import { voters } from './voters.js';
import { many, size } from './words.js';

/** @param {import('./app.js').App} app */
export function topics(app) {
  const { model } = app;
  const group = voters(app);
  const rows = h('div.rows', { role: 'rowgroup' });
  const none = h('p.quiet', {}, 'No topics yet. To create one, run ', h('code', {}, 'thane topics create deploys'));
  const element = h(
    'section.list',
    { 'aria-label': 'Topics and order' },
    h('h2', {}, 'Topics'),
    h(
      'div.table.topics',
      { role: 'table', 'aria-label': 'Topics' },
      h('div', { role: 'rowgroup' }, row(['Topic', 'Order', 'Retained', 'In sync'], 'columnheader')),
      rows,
    ),
    none,
    h('h2', {}, 'Total order'),
    group.element,
  );

  function draw() {
    each(
      rows,
      model.topics.values(),
      (it) => it.name,
      JSON.stringify,
      (it) =>
        row(
          [
            h('a', { href: app.href({ show: `topic/${it.name}` }) }, it.name),
            it.order,
            `${many(it.messages, 'message')}, ${size(it.bytes)}`,
            it.differs ? [mark('warn'), ` out of sync for ${it.differs} s`] : [mark('ok'), ' yes'],
          ],
          'cell',
        ),
    );
    none.hidden = model.topics.size > 0;
    group.draw();
  }

  return { element, draw };
}

// The latest messages of a topic.

import { h } from './dom.js';
import { get } from './poll.js';
import { clock, many, shell, size } from './words.js';

const SHOWN = 20;
const CHARACTERS_MAX = 2000;
/** Maximum number of requests per refresh. The next refresh continues from the cursor. */
const BATCHES_MAX = 32;

/** Reads a topic to its end, since the API cannot read backward, and keeps the last messages. */
export async function readLatest(path, { messages = [], cursor = 'oldest' } = {}) {
  const began = Date.now();
  for (let batch = 0; batch < BATCHES_MAX; batch++) {
    const { body, notice } = await get(`${path}?from=${encodeURIComponent(cursor)}`);
    if (!body) return { notice };
    // A note means that the cursor is no longer exact, as after the topic was re-created.
    messages = body.note ? [] : [...messages, ...body.messages].slice(-SHOWN);
    cursor = body.note ? 'oldest' : body.cursor;
    const isAtEnd = !body.messages.length || Date.parse(body.messages.at(-1).time) > began;
    if (isAtEnd && !body.note) return { body: { messages, cursor }, notice };
  }
  return { body: { messages, cursor }, notice: 'Still reading. The topic has newer messages than these.' };
}

/** @param {import('./app.js').App} app @param {string} name */
export function aboutTopic(app, name) {
  const { body, notice } = app.messages(`thane/topics/${encodeURIComponent(name)}/messages`);
  const summary = body?.messages.length ? 'The latest messages, newest first.' : 'This agent retains no messages.';
  const make = () =>
    h(
      'div',
      {},
      h('h2', {}, name),
      h('p', {}, notice || summary),
      h('ol.messages', {}, body?.messages.map(message).reverse()),
      h('p.command', {}, 'Command line: ', h('code', {}, `thane subscribe -from=oldest ${shell(name)}`)),
    );
  return { looks: [body?.messages.map((it) => it.cursor), notice], make };
}

function message({ time, member, payload, missing, why }) {
  if (!payload) return h('li.quiet', {}, `${many(missing, 'message')} ${why}`);
  const { text, base64 } = payload;
  const isBinary = text == null || /[\0-\b]/.test(text);
  const form = isBinary ? ', binary' : text.length > CHARACTERS_MAX ? ', truncated' : '';
  return h(
    'li',
    {},
    h('p.quiet', {}, `${clock(Date.parse(time))} from ${member}, ${size(atob(base64).length)}${form}`),
    !isBinary && h('pre', {}, text.slice(0, CHARACTERS_MAX)),
  );
}

// Data that the stream does not carry, fetched again for as long as a view shows it.

import { send } from './stream.js';
import { span } from './words.js';

const QUIET_MS = 5000;
/** The shorter pause that applies once the stream has reported a change. */
const CHANGED_MS = 1000;
/** A pause is at least this many times as long as the last fetch, so that a large response does not keep the agent busy. */
const BACKOFF = 4;
const TIMEOUT_MS = 15_000;

/** @typedef {{body?: any, notice?: string}} Result `notice` explains why the body is missing or incomplete */

/**
 * Creates a function that a view calls whenever it draws. It returns the latest result for a path, and schedules the next fetch.
 * @param {import('./app.js').App} app
 * @param {(path: string, previous: any) => Promise<Result>} load
 * @returns {(path: string) => Result}
 */
export function poll(app, load = get) {
  let state;
  let timer = 0;

  async function refresh(it) {
    if (document.hidden || app.link !== 'live') return;
    const began = performance.now();
    const isFirst = it.at < 0;
    it.isBusy = true;
    it.change = app.model.history.at(-1);
    it.result = await load(it.path, it.result.body);
    it.isBusy = false;
    it.at = performance.now();
    it.pause = Math.min(TIMEOUT_MS, BACKOFF * (it.at - began));
    app.changed(isFirst);
  }

  return (path) => {
    if (state?.path !== path) state = { path, at: -Infinity, pause: 0, result: { notice: 'Loading …' } };
    const pause = Math.max(state.pause, state.change === app.model.history.at(-1) ? QUIET_MS : CHANGED_MS);
    clearTimeout(timer);
    if (!state.isBusy) timer = setTimeout(refresh, Math.max(0, state.at + pause - performance.now()), state);
    return state.result;
  };
}

/** Fetches a JSON document with the viewer's token. @param {string} path below `/v1/` @returns {Promise<Result>} */
export async function get(path, previous) {
  try {
    const response = await send(path, { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
    const { headers, status } = response;
    if (!response.ok) {
      // A proxy that refuses the request may respond with a whole page.
      const text = headers.get('content-type')?.startsWith('text/plain') ? await response.text() : '';
      return { notice: `Cannot read /v1/${path.split('?')[0]} (status ${status}). ${text}` };
    }
    const body = await response.json();
    if (body.filtered || headers.has('x-consul-results-filtered-by-acls'))
      return { body, notice: 'Entries that your token may not read are hidden.' };
    const age = Number(headers.get('x-thane-stale-ms') ?? headers.get('x-consul-lastcontact'));
    return { body, notice: age ? `Stale for ${span(age)}: this agent may be missing changes.` : '' };
  } catch {
    return { body: previous, notice: 'The agent did not respond.' };
  }
}

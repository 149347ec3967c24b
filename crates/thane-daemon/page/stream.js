// Reads the agent's event stream, and resumes it after a disconnect.

/** The agent sends something at least every five seconds. After this much silence, we consider it gone. */
const SILENCE_MS = 12_000;
const RETRY_MS = [500, 1000, 2000, 4000, 8000];
/** A hidden page releases its connection, since browsers allow only six per host, and polls occasionally instead. */
const HIDDEN_AFTER_MS = 10_000;
const HIDDEN_EVERY_MS = 30_000;

/** The token from the URL is kept for this tab and removed from the URL, which people share with others. */
const TOKEN = 'thane-token';
const brought = location.hash.match(/^#token=(.+)$/);
if (brought) {
  sessionStorage.setItem(TOKEN, decodeURIComponent(brought[1]));
  history.replaceState(null, '', location.pathname);
}

/** Uses another token in this tab. The page reloads, because it may show keys that only the previous token can read. @param {string} token */
export function useToken(token) {
  sessionStorage.setItem(TOKEN, token);
  location.reload();
}

/** Whether this tab has a token. */
export const hasToken = () => Boolean(sessionStorage.getItem(TOKEN));

/** Requests data for the page. @param {string} path @param {RequestInit} [init] */
export const ask = (path, init) => send(`thane/ui/${path}`, init);

/**
 * Sends a request to the agent. The token goes into a header, which no other site can make the browser add.
 * @param {string} path below `/v1/` @param {RequestInit} [init]
 */
export function send(path, init = {}) {
  const token = sessionStorage.getItem(TOKEN);
  return fetch(`/v1/${path}`, { ...init, headers: token ? { 'X-Consul-Token': token } : {} });
}

/** @typedef {'loading'|'live'|'gone'|'refused'} Link the state of the connection to the agent */

/**
 * Follows the stream of events.
 * @param {(kind: string, body: any) => void} tell receives each event
 * @param {(link: Link, heard: number) => void} linked receives each new connection state, and the time of last contact
 */
export function follow(tell, linked) {
  let cursor = '';
  let failures = 0;
  let heard = Date.now();
  let stop = new AbortController();
  let wake = () => {};
  /** @type {Link} */
  let link = 'loading';

  function become(/** @type {Link} */ now) {
    if (link !== now) linked((link = now), heard);
  }

  /** Reads until the stream ends, which it does after catching up unless `stay` is set. */
  async function read(stay) {
    stop = new AbortController();
    heard = Date.now();
    const watch = setInterval(() => {
      // The clock may have been set back.
      heard = Math.min(heard, Date.now());
      if (Date.now() - heard < SILENCE_MS) return;
      become('gone');
      stop.abort();
    }, 1000);
    try {
      const response = await ask(`events?since=${cursor}${stay ? '' : '&wait=0'}`, { signal: stop.signal });
      if ([401, 403].includes(response.status)) return become('refused');
      if (!response.ok || !response.body) throw new Error(`HTTP ${response.status}`);
      for await (const event of events(response.body, () => (heard = Date.now()))) {
        tell(event.kind, event.body);
        // Only the last event of a batch has an ID, since only then do we have all of them.
        if (event.id) cursor = event.id;
        failures = 0;
        become('live');
      }
    } finally {
      clearInterval(watch);
    }
  }

  async function run() {
    for (;;) {
      try {
        await read(!document.hidden);
        failures++;
      } catch {
        if (!document.hidden && ++failures > 1) become('gone');
      }
      const pause = document.hidden ? HIDDEN_EVERY_MS : RETRY_MS[Math.min(failures, RETRY_MS.length - 1)];
      await new Promise((done) => setTimeout((wake = () => done(undefined)), pause));
    }
  }

  let hiding = 0;
  document.addEventListener('visibilitychange', () => {
    clearTimeout(hiding);
    if (document.hidden) hiding = setTimeout(() => stop.abort(), HIDDEN_AFTER_MS);
    else wake();
  });
  // A page in the back/forward cache is frozen, so the timer above never fires and its connection would stay open.
  addEventListener('pagehide', () => stop.abort());
  addEventListener('pageshow', () => wake());
  run();
}

/**
 * Parses server-sent events. `EventSource` hides why it failed, and cannot tell a hung agent from a quiet one.
 * @param {ReadableStream<Uint8Array>} body
 * @param {() => void} sign called whenever data arrives
 */
async function* events(body, sign) {
  const reader = body.getReader();
  const decoder = new TextDecoder();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    sign();
    const blocks = (rest + decoder.decode(value, { stream: true })).split('\n\n');
    rest = blocks.pop() ?? '';
    for (const block of blocks) {
      const fields = Object.fromEntries(block.split('\n').map((line) => line.split(/: ?(.*)/s, 2)));
      if (fields.data) yield { kind: fields.event, id: fields.id, body: JSON.parse(fields.data) };
    }
  }
}

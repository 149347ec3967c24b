// The navigation state. Everything except the selected time is in the URL, so that a view can be shared.

import { readLatest } from './about_topic.js';
import { h } from './dom.js';
import { Model } from './model.js';
import { poll } from './poll.js';
import { ask, send } from './stream.js';

/** The URL's parameters, with their defaults. */
const USUAL = { view: 'map', show: '', find: '', prefix: '', cell: '', since: '' };

/** The API route that provides the details for each kind of `show`. */
const DETAILS = { member: 'explain', key: 'key', consistent: 'consistent', service: 'service' };

/** Maximum time to wait for the result of a change. */
const CHANGE_MS = 30_000;

/** Like `URLSearchParams`, but leaves `/` and `=` unescaped for readability. */
const query = (pairs) => new URLSearchParams(pairs).toString().replaceAll('%2F', '/').replaceAll('%3D', '=');

export class App {
  /** @param {(asked?: boolean) => void} changed called when the page needs to be redrawn */
  constructor(changed) {
    this.changed = changed;
    this.model = new Model();
    /** @type {import('./stream.js').Link} */
    this.link = 'loading';
    /** When we last received data from the agent. */
    this.heard = 0;
    this.view = USUAL.view;
    /** `member/web-3`, `service/checkout`, `topic/deploys`, `key/config/color`, `consistent/locks/backup`, `new/key/config/` or empty. */
    this.show = USUAL.show;
    /** The words that filter the members. */
    this.find = USUAL.find;
    /** The prefix of the listed keys. */
    this.prefix = USUAL.prefix;
    /** The remote cell whose members are listed. */
    this.cell = USUAL.cell;
    /** The range of the history, such as `24h`. */
    this.since = USUAL.since;
    /** @type {number|null} the past time being viewed */
    this.at = null;
    /** @type {any} details of the selected member or key that the stream does not carry: a result of `ask` */
    this.detail = undefined;
    /** The value of `show` that the detail belongs to. */
    this.inquired = '';
    /** @type {Map<string, HTMLFormElement>} the open forms by `show`, so that typed text survives a look at something else */
    this.forms = new Map();
    /** The number of changes that this page has requested. */
    this.changes = 0;
    this.instances = poll(this);
    this.messages = poll(this, readLatest);
    addEventListener('hashchange', () => this.read());
  }

  /** Returns the name of the selected item, if it is of this kind. @param {string} kind */
  chosen(kind) {
    return this.show.startsWith(`${kind}/`) ? this.show.slice(kind.length + 1) : '';
  }

  /** Builds a link that changes only these parameters: `#show=member/web-3`. @param {Partial<typeof USUAL>} changes */
  href(changes) {
    return `#${query(changes)}`;
  }

  /** @param {Partial<typeof USUAL>} changes */
  go(changes) {
    location.hash = this.href(changes);
    // The event follows only later.
    this.read();
  }

  /** Applies the URL fragment. A complete one starts with a slash: `#/members?show=member/web-3`. */
  read() {
    const [, view, changes] = location.hash.match(/^#(?:\/(\w*)\??)?(.*)$/) ?? [];
    Object.assign(
      this,
      view == null ? {} : { ...USUAL, view: view || USUAL.view },
      Object.fromEntries([...new URLSearchParams(changes)].filter(([name]) => Object.hasOwn(USUAL, name))),
    );
    const { show, find, prefix, cell, since } = this;
    const rest = Object.entries({ show, find, prefix, cell, since }).filter(([, value]) => value);
    history.replaceState(null, '', `#/${this.view}${rest.length ? `?${query(rest)}` : ''}`);
    this.inquire();
    this.changed();
  }

  /** Adds a word to the filter, or removes it. */
  toggle(word) {
    const words = this.find.split(/\s+/).filter(Boolean);
    this.go({ find: (words.includes(word) ? words.filter((it) => it !== word) : [...words, word]).join(' ') });
  }

  /** Shows a past time, or the present if `time` is null. @param {number|null} time */
  look(time) {
    this.at = time;
    this.changed();
  }

  /** Fetches data that the stream does not carry. Returns null if it does not exist, and false if the request failed. */
  async ask(path) {
    try {
      const response = await ask(path);
      return response.ok ? await response.json() : response.status === 404 && null;
    } catch {
      return false;
    }
  }

  /**
   * Makes a change through the public API, with the user's token. Returns nothing if it succeeded.
   * @returns {Promise<{status: number, text: string}|undefined>}
   */
  async change(method, path, body) {
    try {
      const response = await send(path, { method, body: body && JSON.stringify(body), signal: AbortSignal.timeout(CHANGE_MS) });
      if (response.ok) return;
      // A proxy that refuses the request may respond with a whole page.
      const text = response.headers.get('content-type')?.startsWith('text/plain') && (await response.text()).trim();
      return { status: response.status, text: text || `The request was refused with status ${response.status}.` };
    } catch {
      return { status: 0, text: 'The agent did not respond. The change may or may not have been made.' };
    } finally {
      this.changes++;
    }
  }

  /** Returns the open form of the selected item. */
  form() {
    return this.forms.get(this.show);
  }

  /** Shows a form instead of the details of the selected item. @param {HTMLFormElement} form */
  begin(form) {
    this.forms.set(this.show, form);
    this.changed();
  }

  /**
   * Creates a form for the selected item. It closes when `act` returns nothing, and otherwise shows the problem that `act` returns.
   * @param {any} fields @param {string} verb the label of its button @param {() => Promise<any>} act
   */
  makeForm(fields, verb, act) {
    const { show } = this;
    const [alert, submit] = [h('div.problem', { role: 'alert' }), h('button.primary', { type: 'submit' }, verb)];
    const close = () => {
      this.forms.delete(show);
      // Without its form, the panel for a new key has nothing to show.
      if (this.show === show && this.chosen('new')) this.go({ show: '' });
      else this.changed();
    };
    const onsubmit = async (event) => {
      event.preventDefault();
      submit.disabled = true;
      alert.replaceChildren();
      const problem = await act();
      if (!problem) return this.inquire().then(close);
      alert.replaceChildren(...[problem].flat());
      submit.disabled = false;
    };
    return h('form.edit', { onsubmit }, fields, alert, h('p.actions', {}, submit, h('button.quiet', { type: 'button', onclick: close }, 'Cancel')));
  }

  /** Fetches the details of the selected item. */
  async inquire() {
    const { show } = this;
    const kind = Object.keys(DETAILS).find((it) => this.chosen(it));
    if (this.inquired !== show) [this.detail, this.inquired] = [undefined, show];
    if (!kind) return;
    // Slashes are encoded too, or the browser would resolve `..` in a name.
    const detail = await this.ask(`${DETAILS[kind]}/${encodeURIComponent(this.chosen(kind))}`);
    if (this.show !== show) return;
    this.detail = detail;
    this.changed();
  }
}

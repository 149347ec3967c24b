// The navigation state. Everything except the selected time is in the URL, so that a view can be shared.

import { Model } from './model.js';
import { ask } from './stream.js';

/** The URL's parameters, with their defaults. */
const USUAL = { view: 'map', show: '', find: '', prefix: '', cell: '' };

/** The API route that provides the details for each kind of `show`. */
const DETAILS = { member: 'explain', key: 'key', consistent: 'consistent' };

/** Like `URLSearchParams`, but leaves `/` and `=` unescaped for readability. */
const query = (pairs) => new URLSearchParams(pairs).toString().replaceAll('%2F', '/').replaceAll('%3D', '=');

export class App {
  /** @param {() => void} changed called when the page needs to be redrawn */
  constructor(changed) {
    this.changed = changed;
    this.model = new Model();
    /** @type {import('./stream.js').Link} */
    this.link = 'loading';
    /** When we last received data from the agent. */
    this.heard = 0;
    this.view = USUAL.view;
    /** `member/web-3`, `service/checkout`, `key/config/color`, `consistent/locks/backup` or empty. */
    this.show = USUAL.show;
    /** The words that filter the members. */
    this.find = USUAL.find;
    /** The prefix of the listed keys. */
    this.prefix = USUAL.prefix;
    /** The remote cell whose members are listed. */
    this.cell = USUAL.cell;
    /** @type {number|null} the past time being viewed */
    this.at = null;
    /** @type {any} details of the selected member or key that the stream does not carry: a result of `ask` */
    this.detail = undefined;
    /** The value of `show` that the detail belongs to. */
    this.inquired = '';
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
  }

  /** Applies the URL fragment. A complete one starts with a slash: `#/members?show=member/web-3`. */
  read() {
    const [, view, changes] = location.hash.match(/^#(?:\/(\w*)\??)?(.*)$/) ?? [];
    Object.assign(
      this,
      view == null ? {} : { ...USUAL, view: view || USUAL.view },
      Object.fromEntries(new URLSearchParams(changes)),
    );
    const { show, find, prefix, cell } = this;
    const rest = Object.entries({ show, find, prefix, cell }).filter(([, value]) => value);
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

// What is looked at. All of it but the time is in the address, so that it can be sent to others.

import { Model } from './model.js';
import { ask } from './stream.js';

/** What the address can say, and what holds if it does not. */
const USUAL = { view: 'map', show: '', find: '', prefix: '', cell: '' };

/** The route that has the detail of each kind of `show`. */
const DETAILS = { member: 'explain', key: 'key', consistent: 'consistent' };

/** As `URLSearchParams` writes it, but for what people can read as it is. */
const query = (pairs) => new URLSearchParams(pairs).toString().replaceAll('%2F', '/').replaceAll('%3D', '=');

export class App {
  /** @param {() => void} changed is called when something else is to be seen */
  constructor(changed) {
    this.changed = changed;
    this.model = new Model();
    /** @type {import('./stream.js').Link} */
    this.link = 'loading';
    /** When the agent was last heard. */
    this.heard = 0;
    this.view = USUAL.view;
    /** `member/web-3`, `service/checkout`, `key/config/color`, `consistent/locks/backup` or nothing */
    this.show = USUAL.show;
    /** Words by which members are filtered. */
    this.find = USUAL.find;
    /** The beginning of the keys that are listed. */
    this.prefix = USUAL.prefix;
    /** The other cell whose members are listed. */
    this.cell = USUAL.cell;
    /** @type {number|null} an earlier time that is looked at */
    this.at = null;
    /** @type {any} what the agent says of the member or key that is shown, beyond the stream: a result of `ask` */
    this.detail = undefined;
    /** The value of `show` that the detail belongs to. */
    this.inquired = '';
    addEventListener('hashchange', () => this.read());
  }

  /** The name of what is shown, if it is of this kind. @param {string} kind */
  chosen(kind) {
    return this.show.startsWith(`${kind}/`) ? this.show.slice(kind.length + 1) : '';
  }

  /** A link that changes only what it names: `#show=member/web-3`. @param {Partial<typeof USUAL>} changes */
  href(changes) {
    return `#${query(changes)}`;
  }

  /** @param {Partial<typeof USUAL>} changes */
  go(changes) {
    location.hash = this.href(changes);
  }

  /** Takes what the address says. A whole one begins with a slash: `#/members?show=member/web-3`. */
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

  /** Adds a word to the filter, or takes it away. */
  toggle(word) {
    const words = this.find.split(/\s+/).filter(Boolean);
    this.go({ find: (words.includes(word) ? words.filter((it) => it !== word) : [...words, word]).join(' ') });
  }

  /** Goes to an earlier time, or back to now. @param {number|null} time */
  look(time) {
    this.at = time;
    this.changed();
  }

  /** Asks the agent for what the stream does not bring. Null if it does not exist, and false if the request failed. */
  async ask(path) {
    try {
      const response = await ask(path);
      return response.ok ? await response.json() : response.status === 404 && null;
    } catch {
      return false;
    }
  }

  /** Asks for the detail of what is shown. */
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

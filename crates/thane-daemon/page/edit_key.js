// The forms that create, edit and delete a key. Each change is a compare-and-set on the version that the user has seen.

import { h } from './dom.js';

const SPACES = { key: 'store', consistent: 'consistent' };

/**
 * @param {import('./app.js').App} app
 * @param {string} kind `key` or `consistent`
 * @param {string} name the key, or the start of a new key's name
 * @param {any} [found] the key as it was displayed, unless it is new
 */
export function editor(app, kind, name, found) {
  const plain = { autocapitalize: 'off', autocomplete: 'off', spellcheck: 'false' };
  const [key, value] = [h('input', { type: 'text', required: true, ...plain }), h('textarea', plain)];
  [key.value, value.value] = [name, found?.value ?? ''];
  // A text field reports every line ending as LF.
  const text = () => (found?.value.includes('\r\n') ? value.value.replaceAll('\n', '\r\n') : value.value);
  const fields = [!found && h('label', {}, 'Key', key), h('label', {}, 'Value', value)];
  return keyForm(app, kind, found, fields, found ? 'Save' : 'Create', () => ({ key: found ? name : key.value, value: text() }));
}

/** Like `editor`, for the confirmation of a deletion. */
export const deletion = (app, kind, name, found) =>
  keyForm(app, kind, found, h('p', {}, 'Delete this key on all members? This cannot be undone.'), 'Delete', () => ({ key: name, delete: true }));

/** Returns the syntax error, or nothing if `text` is valid JSON. */
function jsonError(text) {
  try {
    JSON.parse(text);
  } catch (error) {
    return String(error);
  }
}

function keyForm(app, kind, found, fields, verb, describe) {
  const next = `Nothing was saved. Choose ${verb} again to proceed anyway.`;
  let seen = found;
  /** The invalid JSON that the user has been warned about. */
  let warned;
  return app.makeForm(fields, verb, async () => {
    const change = describe();
    const error = !change.delete && !jsonError(seen?.value) && jsonError(change.value);
    if (error && warned !== change.value) {
      warned = change.value;
      return [`The current value is valid JSON, but the new value is not. ${next}`, h('pre', {}, error)];
    }
    const keys = [{ ...change, cas: seen?.version ?? '0', flags: (seen ?? found)?.flags }];
    const refused = await app.change('POST', 'thane/replace-keys', { space: SPACES[kind], local: true, keys });
    if (!refused) return app.go({ show: change.delete ? '' : `${kind}/${change.key}` });
    if (refused.status !== 409) return refused.text;
    if (!found) return 'A key with this name already exists. Nothing was changed.';
    const now = await app.ask(`${kind}/${encodeURIComponent(change.key)}`);
    if (now === false || now?.version === seen?.version) return 'Another client has changed this key. Nothing was saved; try again.';
    if (now?.session || (now?.fixed && !change.delete)) return `Another client has changed this key, and ${now.fixed}. Nothing was saved.`;
    // The user now sees the other change, so the next attempt may replace it.
    seen = now;
    return now ? [`Another client has changed this key. ${next} Its value is now:`, h('pre', {}, now.value)] : `Another client has deleted this key. ${next}`;
  });
}

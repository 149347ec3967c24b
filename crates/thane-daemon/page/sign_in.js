// The form for a token. The style sheet shows it while the agent refuses the page's requests.

import { h } from './dom.js';
import { useToken } from './stream.js';

export function signIn() {
  const token = h('input', { type: 'password', placeholder: 'Token', 'aria-label': 'Token', autocomplete: 'off', required: true });
  const submit = (event) => {
    event.preventDefault();
    useToken(token.value.trim());
  };
  return h('form.sign-in', { onsubmit: submit }, token, h('button', { type: 'submit' }, 'Sign in'));
}

// Login and logout. A login link's secret is redeemed first, and is removed from the URL.

import { renderCommand } from './command.js';
import { h } from './dom.js';

const requestSession = (method, body) => fetch('session', { method, body: body && JSON.stringify(body) }).then(answer => answer.json());

// loadSession returns the current session. If no user is logged in, it contains only the name in the
// browser's certificate, if any.
export async function loadSession() {
  const [, token] = location.hash.match(/^#login=(.+)$/) ?? [];
  if (!token) return requestSession('GET');
  history.replaceState(null, '', '#/');
  const answer = await requestSession('POST', { token });
  return answer.error ? { ...(await requestSession('GET')), error: answer.error } : answer;
}

export const logout = () => requestSession('DELETE');

/** @typedef {{user?: string, role?: string, project?: string, grants?: Record<string, string>, certificate?: string, error?: {message: string}}} Session */

/**
 * renderLogin shows the login page.
 * @param {HTMLElement} main
 * @param {Session} session
 * @param {(session: Session) => void} entered
 */
export function renderLogin(main, { certificate, error }, entered) {
  const problem = h('p', { class: 'fault', role: 'alert', hidden: !error }, error?.message ?? '');
  const enter = h('button', { type: 'button', class: 'main' }, `Log in as ${certificate}`);
  enter.addEventListener('click', async () => {
    const answer = await requestSession('POST', {});
    if (!answer.error) return entered(answer);
    problem.hidden = false;
    problem.textContent = answer.error.message;
  });
  main.replaceChildren(h('section', { class: 'login' },
    h('h1', {}, 'Log in'), problem,
    certificate ? [h('p', {}, 'Your browser has a certificate of this cluster.'), enter, h('p', {}, 'To log in as another user, run this command, and open the link that it prints:')]
      : h('p', {}, 'Run this command where your client configuration is, and open the link that it prints:'),
    renderCommand('user', 'login'),
    h('p', { class: 'small' }, 'Your user’s role determines what you can see and do here. The link works once and expires after a minute.')));
}

// Logging in and out. The secret of a link is used before anything else, and is gone from the address then.

import { command } from './command.js';
import { h } from './dom.js';

const ask = (method, body) => fetch('session', { method, body: body && JSON.stringify(body) }).then(answer => answer.json());

// session is who is logged in: {} for nobody, besides the name in the browser's certificate.
export async function session() {
  const [, token] = location.hash.match(/^#login=(.+)$/) ?? [];
  if (!token) return ask('GET');
  history.replaceState(null, '', '#/');
  const answer = await ask('POST', { token });
  return answer.error ? { ...(await ask('GET')), error: answer.error } : answer;
}

export const leave = () => ask('DELETE');

/** @typedef {{user?: string, role?: string, project?: string, grants?: Record<string, string>, certificate?: string, error?: {message: string}}} Session */

/**
 * login shows how to log in.
 * @param {HTMLElement} main
 * @param {Session} session
 * @param {(session: Session) => void} entered
 */
export function login(main, { certificate, error }, entered) {
  const problem = h('p', { class: 'fault', role: 'alert', hidden: !error }, error?.message ?? '');
  const enter = h('button', { type: 'button', class: 'main' }, `Log in as ${certificate}`);
  enter.addEventListener('click', async () => {
    const answer = await ask('POST', {});
    if (!answer.error) return entered(answer);
    problem.hidden = false;
    problem.textContent = answer.error.message;
  });
  main.replaceChildren(h('section', { class: 'login' },
    h('h1', {}, 'Log in'), problem,
    certificate ? [h('p', {}, 'Your browser has a certificate of this cluster.'), enter, h('p', {}, 'To be somebody else, run this command, and open the link that it prints:')]
      : h('p', {}, 'Run this command where your client configuration is, and open the link that it prints:'),
    command('user', 'login'),
    h('p', { class: 'small' }, 'You can see and do here what the role of your certificate allows. The link works once, for a minute.')));
}

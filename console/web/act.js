// Action dialogs. Each shows the equivalent CLI command, offers a dry run, and asks for the same
// confirmation as the CLI.

import { renderCommand } from './command.js';
import { announce, h } from './dom.js';

const roles = ['reader', 'member', 'operator', 'admin'];

// userRoles lists the user's roles in a project, or in all of its projects if none is given.
function userRoles(session, project) {
  const granted = Object.entries(session.grants ?? {}).filter(([name]) => !project || name === project).map(([, role]) => role);
  return !project || !session.project || session.project === project ? [session.role, ...granted] : granted;
}

// actionButton returns a button that opens an action's dialog, or false if the user lacks the role.
// on describes the action's target (see actions.js). It must be serializable as JSON.
export const actionButton = (session, action, on) => userRoles(session, on.project).some(role => roles.indexOf(role) >= roles.indexOf(action.minRole)) &&
  h('button', { type: 'button', class: 'act', 'data-act': action.name, 'data-on': JSON.stringify(on), 'aria-label': action.title(on) }, action.label);

// callAPI makes an API call as the logged-in user. It resolves to {answer} or {error}.
export async function callAPI(call, request) {
  const answer = await fetch('call', { method: 'POST', body: JSON.stringify({ call, request }) }).then(reply => reply.json())
    .catch(() => ({ error: { code: 'Unavailable', message: `${location.host} does not respond` } }));
  if (request.mutation?.token && ['Unavailable', 'DeadlineExceeded', 'Unknown'].includes(answer.error?.code)) {
    answer.error.open = true;
    answer.error.message += '. The change may have been applied. You can safely try again: it is applied at most once.';
  }
  return answer;
}

/** @param {{name: string, label: string, value?: string, options?: string[][], type?: string, hint?: string, required?: boolean}} spec */
function renderField({ name, label, value = '', options, type = 'text', hint, ...more }) {
  const input = options
    ? h('select', { name, ...more }, options.map(([key, text]) => h('option', { value: key, selected: key === value }, text)))
    : h('input', { name, type, value: type === 'checkbox' ? null : value, autocomplete: 'off', spellcheck: 'false', ...more });
  return type === 'checkbox' ? h('label', { class: 'check' }, input, ` ${label}`) : h('label', {}, h('span', {}, label), input, hint && h('span', { class: 'small' }, hint));
}

// openActionDialog shows an action's dialog, and runs the action when the user confirms.
export function openActionDialog(action, on, session) {
  let token = crypto.randomUUID(); // idempotency token, reused for retries
  const words = h('p', {}), outcome = h('div', { role: 'status' });
  const inputs = () => /** @type {HTMLInputElement[]} */ ([...form.elements]);
  const values = () => Object.fromEntries(inputs().filter(one => one.name).map(one => [one.name, one.type === 'checkbox' ? one.checked : one.value.trim()]));
  const go = h('button', { class: 'main' }, action.label), dry = h('button', { type: 'button' }, 'Dry run'), close = h('button', { type: 'button' }, 'Cancel');
  const risk = action.risk?.(on);
  const form = h('form', { method: 'dialog' },
    h('h2', {}, action.title(on)), action.about && h('p', {}, action.about),
    (action.fields?.(on, session) ?? []).map(renderField),
    risk && renderField({ name: 'sure', type: 'checkbox', label: `${risk}. Continue.`, required: true }),
    words, outcome, h('div', { class: 'buttons' }, close, dry, go));
  const dialog = h('dialog', { 'aria-label': action.title(on) }, form);

  const showOutcome = (...lines) => outcome.replaceChildren(...lines.flat().filter(Boolean));
  const send = async dryRun => {
    if (dryRun ? inputs().some(one => one.name !== 'sure' && !one.reportValidity()) : !form.reportValidity()) return null;
    for (const one of [go, dry]) one.disabled = true;
    showOutcome(h('p', { class: 'small' }, 'Sending the request …'));
    const answer = await callAPI(action.call, { ...action.request(on, values()), mutation: dryRun ? { dryRun } : { token } });
    for (const one of [go, dry]) one.disabled = false;
    if (!answer.error) return answer.answer;
    if (!answer.error.open) token = crypto.randomUUID();
    showOutcome(h('p', { class: 'fault', role: 'alert' }, answer.error.message));
    return null;
  };
  const updateCommand = () => words.replaceChildren(renderCommand(...action.cliArgs(on, values(), session)));

  form.addEventListener('input', event => {
    if (/** @type {HTMLInputElement} */ (event.target).name !== 'sure') token = crypto.randomUUID(); // confirming keeps the token, so a revert whose response was lost is not repeated
    updateCommand();
    showOutcome();
  });
  form.addEventListener('submit', async event => {
    event.preventDefault();
    const answer = await send(false);
    if (!answer) return;
    const last = action.after?.(answer);
    if (!last) {
      dialog.close();
      return announce(`${action.title(on)}: done or started`);
    }
    showOutcome(last);
    go.remove();
    dry.remove();
    close.textContent = 'Close';
  });
  dry.addEventListener('click', async () => {
    const answer = await send(true);
    if (answer) showOutcome(h('p', { class: 'notice' }, 'This would work. Nothing was changed.'), await action.preview?.(answer, values(), on));
  });
  close.addEventListener('click', () => dialog.close());
  dialog.addEventListener('close', () => dialog.remove());
  updateCommand();
  document.body.append(dialog);
  dialog.showModal();
}

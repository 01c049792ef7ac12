// What a page can change: a dialog for each action, with the command that does the same, a dry run, and the question that the command line would ask.

import { command } from './command.js';
import { announce, h } from './dom.js';

const roles = ['reader', 'member', 'operator', 'admin'];

// rolesOf lists the user's roles in a project, or in all of its projects if none is given.
function rolesOf(session, project) {
  const granted = Object.entries(session.grants ?? {}).filter(([name]) => !project || name === project).map(([, role]) => role);
  return !project || !session.project || session.project === project ? [session.role, ...granted] : granted;
}

// button opens the dialog of an action on something, for who may do it. on is what the action in actions.js needs to know; it has to fit into an attribute.
export const button = (session, action, on) => rolesOf(session, on.project).some(role => roles.indexOf(role) >= roles.indexOf(action.least)) &&
  h('button', { type: 'button', class: 'act', 'data-act': action.name, 'data-on': JSON.stringify(on), 'aria-label': action.title(on) }, action.label);

// ask makes a call in the name of who is logged in: its answer, or an error.
export async function ask(call, request) {
  const answer = await fetch('call', { method: 'POST', body: JSON.stringify({ call, request }) }).then(reply => reply.json())
    .catch(() => ({ error: { code: 'Unavailable', message: `${location.host} does not answer` } }));
  if (request.mutation?.token && ['Unavailable', 'DeadlineExceeded', 'Unknown'].includes(answer.error?.code)) {
    answer.error.open = true;
    answer.error.message += '. Perhaps it was done. You can try again: it is done once at most.';
  }
  return answer;
}

/** @param {{name: string, label: string, value?: string, options?: string[][], type?: string, hint?: string, required?: boolean}} spec */
function field({ name, label, value = '', options, type = 'text', hint, ...more }) {
  const input = options
    ? h('select', { name, ...more }, options.map(([key, text]) => h('option', { value: key, selected: key === value }, text)))
    : h('input', { name, type, value: type === 'checkbox' ? null : value, autocomplete: 'off', spellcheck: 'false', ...more });
  return type === 'checkbox' ? h('label', { class: 'check' }, input, ` ${label}`) : h('label', {}, h('span', {}, label), input, hint && h('span', { class: 'small' }, hint));
}

// perform shows the dialog of an action, and carries it out if its user says so.
export function perform(action, on, session) {
  let token = crypto.randomUUID(); // of the change, however often it is sent
  const words = h('p', {}), outcome = h('div', { role: 'status' });
  const inputs = () => /** @type {HTMLInputElement[]} */ ([...form.elements]);
  const values = () => Object.fromEntries(inputs().filter(one => one.name).map(one => [one.name, one.type === 'checkbox' ? one.checked : one.value.trim()]));
  const go = h('button', { class: 'main' }, action.label), dry = h('button', { type: 'button' }, 'Dry run'), close = h('button', { type: 'button' }, 'Cancel');
  const risk = action.risk?.(on);
  const form = h('form', { method: 'dialog' },
    h('h2', {}, action.title(on)), action.about && h('p', {}, action.about),
    (action.fields?.(on, session) ?? []).map(field),
    risk && field({ name: 'sure', type: 'checkbox', label: `${risk}. Go on.`, required: true }),
    words, outcome, h('div', { class: 'buttons' }, close, dry, go));
  const dialog = h('dialog', { 'aria-label': action.title(on) }, form);

  const told = (...lines) => outcome.replaceChildren(...lines.flat().filter(Boolean));
  const send = async dryRun => {
    if (dryRun ? inputs().some(one => one.name !== 'sure' && !one.reportValidity()) : !form.reportValidity()) return null;
    for (const one of [go, dry]) one.disabled = true;
    told(h('p', { class: 'small' }, 'Asking the cluster …'));
    const answer = await ask(action.call, { ...action.request(on, values()), mutation: dryRun ? { dryRun } : { token } });
    for (const one of [go, dry]) one.disabled = false;
    if (!answer.error) return answer.answer;
    if (!answer.error.open) token = crypto.randomUUID();
    told(h('p', { class: 'fault', role: 'alert' }, answer.error.message));
    return null;
  };
  const again = () => words.replaceChildren(command(...action.words(on, values(), session)));

  form.addEventListener('input', event => {
    if (/** @type {HTMLInputElement} */ (event.target).name !== 'sure') token = crypto.randomUUID(); // a revert whose answer was lost must not be made twice
    again();
    told();
  });
  form.addEventListener('submit', async event => {
    event.preventDefault();
    const answer = await send(false);
    if (!answer) return;
    const last = action.after?.(answer);
    if (!last) {
      dialog.close();
      return announce(`${action.title(on)}: done, or begun`);
    }
    told(last);
    go.remove();
    dry.remove();
    close.textContent = 'Close';
  });
  dry.addEventListener('click', async () => {
    const answer = await send(true);
    if (answer) told(h('p', { class: 'notice' }, 'This would work. Nothing was changed.'), await action.foresee?.(answer, values(), on));
  });
  close.addEventListener('click', () => dialog.close());
  dialog.addEventListener('close', () => dialog.remove());
  again();
  document.body.append(dialog);
  dialog.showModal();
}

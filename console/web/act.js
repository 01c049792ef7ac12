// Action dialogs. Each shows the equivalent CLI command, offers a dry run, and asks for the same
// confirmation as the CLI.

import { renderCommand } from './command.js';
import { announce, h, updateChildren } from './dom.js';
import { formatError, pluralize } from './format.js';

/** @typedef {import('./login.js').Session} Session */

// changeEvent is dispatched on the document when an action has succeeded.
export const changeEvent = 'cairn-change';

const roles = ['reader', 'member', 'operator', 'admin'];

// userRoles lists the user's roles in a project, or in all of its projects if none is given.
function userRoles(session, project) {
  const granted = Object.entries(session.grants ?? {}).filter(([name]) => !project || name === project).map(([, role]) => role);
  return !project || !session.project || session.project === project ? [session.role, ...granted] : granted;
}

/**
 * @param {Session} session
 * @param {string} minRole
 * @param {string} [project] if absent, any project counts
 */
export const hasRole = (session, minRole, project) => userRoles(session, project).some(role => roles.indexOf(role) >= roles.indexOf(minRole));

/**
 * @typedef {object} Action
 * @property {string} minRole
 * @property {string} label text of its buttons
 * @property {string} call
 * @property {(on: any) => string} title accessible name of its button, which must contain the label
 * @property {(on: any, values: any) => object} request
 * @property {(on: any, values: any, session: Session) => string[]} [cliArgs] absent if the CLI has no such command
 * @property {(on: any, session: Session) => any[] | Promise<any[]>} [fields]
 * @property {string} [about]
 * @property {(on: any) => Promise<any>} [prepare] what the user must read first; if it throws, the dialog shows only that
 * @property {(on: any, values: any) => Promise<any>} [describe] what the dialog shows about the current input
 * @property {(on: any) => string} [risk] what the user has to confirm
 * @property {boolean} [warnsFirst] whether the dialog shows the notes of a dry run unasked
 * @property {(answer: any, values: any, on: any) => any} [preview] adds to the result of a dry run
 * @property {(answer: any, on: any, values: any) => any} [after] what the dialog shows instead of closing
 * @property {string} [name] set by defineActions
 */

/**
 * defineActions gives each action the unique name by which its buttons refer to it.
 * @template {string} Key
 * @param {string} prefix
 * @param {Record<Key, Action>} actions
 */
export function defineActions(prefix, actions) {
  for (const [key, action] of Object.entries(actions)) action.name = `${prefix}.${key}`;
  return actions;
}

// An action's target is described by an object "on" (see actions.js), or by a list of them.
const titleOf = (action, on) => (Array.isArray(on) ? `${action.label}: ${pluralize(on.length, 'selected row')}` : action.title(on));

// actionButton returns a button that opens an action's dialog, or false if the user lacks the role.
// on must be serializable as JSON.
export const actionButton = (session, action, on) => [on].flat().every(target => hasRole(session, action.minRole, target.project)) &&
  h('button', { type: 'button', class: 'act', 'data-act': action.name, 'data-on': JSON.stringify(on), 'aria-label': titleOf(action, on) }, action.label);

// callAPI makes an API call as the logged-in user. It resolves to {answer} or {error}.
export async function callAPI(call, request, signal = null) {
  const answer = await fetch('call', { method: 'POST', body: JSON.stringify({ call, request }), signal }).then(reply => reply.json())
    .catch(() => ({ error: { code: 'Unavailable', message: `${location.host} does not respond` } }));
  if (request.mutation?.token && ['Unavailable', 'DeadlineExceeded', 'Unknown'].includes(answer.error?.code)) {
    answer.error.open = true;
    answer.error.message += '. The change may have been applied. You can safely try again: it is applied at most once.';
  }
  return answer;
}

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [value]
 * @property {string[][]} [options]
 * @property {string} [type]
 * @property {string} [hint]
 * @property {boolean} [required]
 * @property {(values: any) => string} [suggest] its value for those of the other fields, until the user edits it
 */

/** @param {Field} spec */
function renderField({ name, label, value = '', options, type = 'text', hint, ...more }) {
  delete more.suggest; // the others are attributes
  const input = options
    ? h('select', { name, ...more }, options.map(([key, text]) => h('option', { value: key, selected: key === value }, text)))
    : type === 'textarea' ? h('textarea', { name, rows: 6, spellcheck: 'false', ...more }, value)
      : h('input', { name, type, value: type === 'checkbox' ? null : value, autocomplete: 'off', spellcheck: 'false', ...more });
  return type === 'checkbox' ? h('label', { class: 'check' }, input, ` ${label}`) : h('label', {}, h('span', {}, label), input, hint && h('span', { class: 'small' }, hint));
}

/** @param {HTMLInputElement} input */
const fieldValue = input => (input.type === 'checkbox' ? input.checked : input.type === 'password' ? input.value : input.value.trim());

const renderProblem = message => h('p', { class: 'fault', role: 'alert' }, formatError(message));

export const renderNotes = ({ notes = [] }) => notes.map(note => h('p', { class: 'notice' }, note));

// openActionDialog shows an action's dialog, and runs the action when the user confirms. For a list
// of targets it makes one call for each; a retry skips those that have succeeded.
export async function openActionDialog(action, on, session) {
  let pending = [on].flat(), fields, preface;
  const [first] = pending, title = titleOf(action, on), close = h('button', { type: 'button' }, 'Cancel');
  const form = h('form', { method: 'dialog' }, h('h2', {}, title)), dialog = h('dialog', { 'aria-label': title }, form);
  close.addEventListener('click', () => dialog.close());
  dialog.addEventListener('close', () => dialog.remove());
  const show = (...children) => {
    if (document.querySelector('dialog')) return; // a second click, while the first loaded its lists
    form.append(...children.flat().filter(Boolean));
    document.body.append(dialog);
    dialog.showModal();
  };
  try {
    preface = await action.prepare?.(first);
    fields = (await action.fields?.(first, session) ?? []).filter(Boolean);
  } catch (error) {
    return show(renderProblem(error.message), h('div', { class: 'buttons' }, close));
  }

  let token = crypto.randomUUID(); // idempotency token, reused for retries
  const words = h('div', { class: 'commands' }), outcome = h('div', { role: 'status' });
  const inputs = () => /** @type {HTMLInputElement[]} */ ([...form.elements]);
  const values = () => Object.fromEntries(inputs().filter(one => one.name).map(one => [one.name, fieldValue(one)]));
  const go = h('button', { class: 'main' }, action.label), dry = h('button', { type: 'button' }, 'Dry run');
  const risk = action.risk?.({ ...first, name: pending.map(target => target.name).join(', ') });

  let shown = 0; // counts the outcomes, so that a late warning replaces no newer one
  const showOutcome = (...lines) => {
    shown++;
    outcome.replaceChildren(...lines.flat().filter(Boolean));
  };
  // warn ignores an error, which the request itself will report.
  const warn = async () => {
    if (!action.warnsFirst || pending.length > 1) return;
    const before = shown, { answer } = await callAPI(action.call, { ...action.request(pending[0], values()), mutation: { dryRun: true } });
    if (answer && shown === before) showOutcome(renderNotes(answer));
  };
  const updateCommand = () => words.replaceChildren(...pending.flatMap(target => {
    const args = action.cliArgs?.(target, values(), session);
    return args ? [renderCommand(...args)] : [];
  }));
  const description = h('div', { class: 'description', 'aria-live': 'polite' }), edited = new Set();
  let described = 0; // counts the inputs, so that a late description replaces no newer one
  const followInput = async () => {
    for (const { name, suggest } of fields) if (suggest && !edited.has(name)) inputs().find(one => one.name === name).value = suggest(values());
    updateCommand();
    const count = ++described, lines = await action.describe?.(first, values());
    if (count === described) updateChildren(description, lines);
  };
  // send returns the response for the first target, or null if a call has failed.
  const send = async dryRun => {
    if (dryRun ? inputs().some(one => one.name !== 'sure' && !one.reportValidity()) : !form.reportValidity()) return null;
    const focused = /** @type {HTMLElement} */ (document.activeElement);
    for (const one of [go, dry]) one.disabled = true;
    showOutcome(h('p', { class: 'small' }, 'Sending the request …'));
    const entered = values(), prefix = token, results = [];
    for (const target of pending) {
      if (!dialog.open) return null; // the user has cancelled the remaining calls
      results.push({ target, ...await callAPI(action.call, { ...action.request(target, entered), mutation: dryRun ? { dryRun } : { token: prefix + (target.id ?? '') } }) });
    }
    for (const one of [go, dry]) one.disabled = false;
    focused.focus(); // a button loses the focus while it is disabled
    const failed = results.filter(result => result.error), done = dryRun ? 0 : results.length - failed.length;
    if (!failed.length) return results[0].answer;
    if (!failed.some(({ error }) => error.open)) token = crypto.randomUUID();
    if (!dryRun) pending = failed.map(({ target }) => target);
    updateCommand();
    showOutcome(done > 0 && h('p', {}, `${done} succeeded, ${failed.length} failed:`), failed.map(({ error }) => renderProblem(error.message)));
    return null;
  };

  form.addEventListener('input', event => {
    const isConfirmation = /** @type {HTMLInputElement} */ (event.target).name === 'sure';
    if (isConfirmation && action.warnsFirst) return; // the warnings stay
    if (!isConfirmation) token = crypto.randomUUID(); // confirming keeps the token, so a revert whose response was lost is not repeated
    edited.add(/** @type {HTMLInputElement} */ (event.target).name);
    followInput();
    showOutcome();
    warn();
  });
  form.addEventListener('submit', async event => {
    event.preventDefault();
    const answer = await send(false);
    if (!answer) return;
    document.dispatchEvent(new Event(changeEvent));
    const last = [action.after?.(answer, first, values()), renderNotes(answer)].flat(2).filter(Boolean);
    if (!last.length) {
      dialog.close();
      return announce(`${title}: accepted`);
    }
    showOutcome(!action.after && h('p', {}, 'The request was accepted.'), last);
    for (const one of inputs()) if (one.name) one.disabled = true; // otherwise Enter would submit again
    go.remove();
    dry.remove();
    close.textContent = 'Close';
    close.focus(); // the element that had the focus is gone
  });
  dry.addEventListener('click', async () => {
    const answer = await send(true);
    if (answer) showOutcome(h('p', { class: 'notice' }, 'This would work. Nothing was changed.'), renderNotes(answer), await action.preview?.(answer, values(), first));
  });
  show(action.about && h('p', {}, action.about), preface, fields.map(renderField), action.describe && description,
    risk && renderField({ name: 'sure', type: 'checkbox', label: `${risk}. Continue.`, required: true }),
    words, outcome, h('div', { class: 'buttons' }, close, dry, go));
  if (dialog.open) await Promise.all([followInput(), warn()]);
}

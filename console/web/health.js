// The verdict of cairn status, which every page shows in its header.

import { h, updateChildren } from './dom.js';
import { formatError, formatTime, pluralize } from './format.js';
import { healthMark, statusMark } from './parts.js';

const maxConditions = 8;

export const healthCall = { call: 'ClusterService/GetHealth' };

/** @typedef {{resource: string, id?: string, health: string, reason: string, message: string, since?: string, nextStep: string}} Condition */

/** @typedef {{first: Condition, count?: string, examples?: string[], varied?: boolean}} Cause */

/** @param {Cause} cause */
function renderCause({ first: { resource, id, health, message, since, nextStep }, count = '1', examples = [], varied }) {
  const [kind, name] = resource.split('/'), others = Number(count) - 1;
  const page = { share: `#/share/${id}`, volume: `#/volume/${id}`, group: `#/group/${id}`, node: `#/node/${encodeURIComponent(name)}` }[kind];
  return h('li', {}, healthMark(health), ' ', page ? h('a', { href: page }, resource) : resource, others > 0 && ` and ${others} more ${kind}s`, `: ${message}`,
    h('p', { class: 'small' }, since && `Since ${formatTime(since)}. `,
      others > 0 && `It also affects ${examples.slice(1).join(', ')}${varied ? ', with different messages' : ''}; cairn status --all lists all. `, `Next step: ${nextStep}`));
}

/** @typedef {{conditions?: Condition[], omitted?: string, causes?: Cause[], omittedFromCauses?: string, notes?: string[]}} Health */

/**
 * causesOf returns the causes, and how many conditions they omit. Only the cluster's health has causes.
 * @param {Health} health
 * @returns {[Cause[], number]}
 */
const causesOf = ({ conditions = [], omitted = '0', causes, omittedFromCauses = '0' }) =>
  (causes?.length ? [causes, Number(omittedFromCauses)] : [conditions.map(first => ({ first })), Number(omitted)]);

/** @param {Health} health */
export function renderConditions(health) {
  const [causes, omitted] = causesOf(health), more = Math.max(0, causes.length - maxConditions) + omitted;
  return causes.length > 0 && h('ul', { class: 'conditions' }, causes.slice(0, maxConditions).map(renderCause), more > 0 && h('li', {}, `and ${more} more`));
}

// drawHealth updates the header from the response to healthCall. isStale is true if another call of
// the page has fallen back to the node's own state.
export function drawHealth({ value, error }, isStale) {
  const conditions = value?.conditions ?? [], details = /** @type {HTMLDetailsElement} */ (document.getElementById('health'));
  const [causes, omitted] = causesOf(value ?? {}), count = causes.length + omitted;
  details.hidden = !value && !error;
  updateChildren(details,
    h('summary', {}, error ? statusMark('off', 'health unknown') : count ? [healthMark(value.health), ` · ${pluralize(count, 'problem')}`] : statusMark('good', 'no problems')),
    h('div', {}, error ? formatError(error.message) : count ? renderConditions(value) : 'Everything that you may see is healthy.',
      (value?.notes ?? []).map(note => h('p', { class: 'notice' }, note))));
  document.getElementById('quorum').hidden = !isStale && !conditions.some(({ reason }) => reason === 'no_leader');
}

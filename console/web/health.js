// The verdict of cairn status, which every page shows in its header.

import { h, updateChildren } from './dom.js';
import { formatError, formatTime, pluralize } from './format.js';
import { healthMark, statusMark } from './parts.js';

const maxConditions = 8;

export const healthCall = { call: 'ClusterService/GetHealth' };

/** @typedef {{resource: string, id?: string, health: string, reason: string, message: string, since?: string, nextStep: string}} Condition */

/** @param {Condition} condition */
function renderCondition({ resource, id, health, message, since, nextStep }) {
  const [kind, name] = resource.split('/');
  const page = { share: `#/share/${id}`, volume: `#/volume/${id}`, group: `#/group/${id}`, node: `#/node/${encodeURIComponent(name)}` }[kind];
  return h('li', {}, healthMark(health), ' ', page ? h('a', { href: page }, resource) : resource, `: ${message}`,
    h('p', { class: 'small' }, since && `Since ${formatTime(since)}. `, `Next step: ${nextStep}`));
}

/** @param {{conditions?: Condition[], omitted?: string}} health */
export function renderConditions({ conditions = [], omitted = '0' }) {
  const more = Math.max(0, conditions.length - maxConditions) + Number(omitted);
  return conditions.length > 0 && h('ul', { class: 'conditions' }, conditions.slice(0, maxConditions).map(renderCondition), more > 0 && h('li', {}, `and ${more} more`));
}

// drawHealth updates the header from the response to healthCall. isStale is true if another call of
// the page has fallen back to the node's own state.
export function drawHealth({ value, error }, isStale) {
  const conditions = value?.conditions ?? [], details = /** @type {HTMLDetailsElement} */ (document.getElementById('health'));
  const count = conditions.length + Number(value?.omitted ?? 0);
  details.hidden = !value && !error;
  updateChildren(details,
    h('summary', {}, error ? statusMark('off', 'health unknown') : count ? [healthMark(value.health), ` · ${pluralize(count, 'problem')}`] : statusMark('good', 'no problems')),
    h('div', {}, error ? formatError(error.message) : count ? renderConditions(value) : 'Everything that you may see is healthy.'));
  document.getElementById('quorum').hidden = !isStale && !conditions.some(({ reason }) => reason === 'no_leader');
}

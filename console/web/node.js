// The page of one node: its pools, an explanation of its state, and the impact of stopping it.

import { actionButton } from './act.js';
import { renderCharts } from './chart.js';
import { renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { actions } from './nodeactions.js';
import { renderDiagnosis, renderError, eventList, renderFacts, renderFault, renderHeading, statusMark, poolBar } from './parts.js';
import { renderPoolButtons } from './pools.js';
import { configLink } from './settings.js';

export const title = ({ id }) => `Node ${id}`;

export const subscription = (_, { id }) => ({
  calls: [
    { call: 'NodeService/GetNode', request: { node: id } },
    { call: 'PoolService/ListPools' },
    { call: 'ClusterService/Why', request: { resource: `node/${id}` } },
    { call: 'NodeService/CheckNodeStop', request: { node: id } },
    { call: 'ClusterService/GetHistory', request: { resource: `node/${id}` } },
  ],
  resource: `node/${id}`,
  history: 1,
});

export function draw(main, answers, events, session, { id }) {
  const [found, disks, why, stop, past] = answers, node = found.value?.node;
  if (!node) return updateChildren(main, h('h1', {}, id), renderError(found) || h('p', { class: 'empty' }, 'Loading …'));
  updateChildren(main,
    h('div', { class: 'heading' }, h('h1', {}, node.name), node.state === 'up' ? statusMark('good', 'up') : statusMark('bad', node.state), node.draining && statusMark('busy', node.retiring ? 'retiring' : 'draining'),
      renderCommand('node', 'show', node.name)),
    h('div', { class: 'actions' }, renderNodeButtons(session, node)),
    h('div', { class: 'problems' }, renderError(found)),
    renderDiagnosis(why, node, renderCommand('why', `node/${node.name}`)),
    renderFacts([
      ['Role', node.witness ? `witness, ${node.raftRole}` : node.raftRole], ['Version', node.version], ['Zone', node.zone], ['Replicas', node.replicas], ['API', node.address],
      ...(node.witness ? [] : [
        ['Console', h('a', { href: `https://${node.httpAddress}/console/` }, node.httpAddress)], ['Configuration', configLink(session, node.name, 'values in effect')],
      ]),
    ]),
    h('section', {}, renderHeading('Pools', renderCommand('pool', 'list')), renderError(disks), (disks.value?.pools ?? []).filter(pool => pool.node === node.name).map(pool =>
      h('div', { class: 'pool' }, h('h3', {}, pool.name.split('/').pop(), h('span', { class: 'small' }, ` ${pool.driver}`)), renderFault(pool.fault), poolBar(pool),
        (pool.notes ?? []).map(note => h('p', { class: 'small' }, note)), h('div', { class: 'actions' }, renderPoolButtons(session, pool))))),
    h('section', {}, renderHeading('Last 24 hours', renderCommand('history', `node/${node.name}`)), renderError(past), renderCharts(past.value)),
    h('section', {}, renderHeading('Can it be stopped?', renderCommand('node', 'ok-to-stop', node.name)), renderError(stop), stop.value && [
      h('p', {}, stop.value.ok ? statusMark('good', 'Yes: nothing is lost or interrupted.') : statusMark('bad', 'Not safely:')),
      h('ul', {}, (stop.value.reasons ?? []).slice(0, 20).map(reason => h('li', {}, reason))),
    ]),
    h('section', {}, renderHeading('Recent events', renderCommand('events', `node/${node.name}`)), eventList(events.slice(0, 50))));
}

// renderNodeButtons offers to remove a node only if that moves nothing, or if the node is down.
function renderNodeButtons(session, { name, state, draining, retiring, witness, replicas }) {
  const isDown = state !== 'up', isEmpty = !Number(replicas ?? 0);
  return [
    draining ? actions.undrain : actions.drain, !witness && !retiring && actions.retire, isDown && actions.replace, (isDown || witness || retiring && isEmpty) && actions.remove,
  ].map(action => action && actionButton(session, action, { node: name, witness, force: isDown && !isEmpty, isRetiring: retiring }));
}

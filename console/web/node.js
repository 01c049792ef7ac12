// The page of one node: its pools, an explanation of its state, and the impact of stopping it.

import { actionButton } from './act.js';
import { actions } from './actions.js';
import { renderCharts } from './chart.js';
import { renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { renderError, eventList, renderFacts, renderFault, renderHeading, statusMark, poolBar } from './parts.js';
import { configLink } from './settings.js';
import { renderExplanation } from './share.js';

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
    h('div', { class: 'heading' }, h('h1', {}, node.name), node.state === 'up' ? statusMark('good', 'up') : statusMark('bad', node.state), node.draining && statusMark('busy', 'draining'),
      actionButton(session, node.draining ? actions.undrain : actions.drain, { node: node.name }),
      renderCommand('node', 'show', node.name)),
    renderError(found),
    h('section', { class: 'why' }, renderHeading('Diagnosis', renderCommand('why', `node/${node.name}`)), renderError(why), renderExplanation(why.value)),
    renderFacts([
      ['Role', node.witness ? `witness, ${node.raftRole}` : node.raftRole], ['Zone', node.zone], ['Replicas', node.replicas], ['API', node.address],
      ...(node.witness ? [] : [
        ['Console', h('a', { href: `https://${node.httpAddress}/console/` }, node.httpAddress)], ['Configuration', configLink(session, node.name, 'values in effect')],
      ]),
    ]),
    h('section', {}, renderHeading('Pools', renderCommand('pool', 'list')), renderError(disks), (disks.value?.pools ?? []).filter(pool => pool.node === node.name).map(pool =>
      h('div', { class: 'pool' }, h('h3', {}, pool.name.split('/').pop(), h('span', { class: 'small' }, ` ${pool.driver}`)), renderFault(pool.fault), poolBar(pool),
        (pool.notes ?? []).map(note => h('p', { class: 'small' }, note))))),
    h('section', {}, renderHeading('Last 24 hours', renderCommand('history', `node/${node.name}`)), renderError(past), renderCharts(past.value)),
    h('section', {}, renderHeading('Can it be stopped?', renderCommand('node', 'ok-to-stop', node.name)), renderError(stop), stop.value && [
      h('p', {}, stop.value.ok ? statusMark('good', 'Yes: nothing is lost or interrupted.') : statusMark('bad', 'Not safely:')),
      h('ul', {}, (stop.value.reasons ?? []).slice(0, 20).map(reason => h('li', {}, reason))),
    ]),
    h('section', {}, renderHeading('Recent events', renderCommand('events', `node/${node.name}`)), eventList(events.slice(0, 50))));
}

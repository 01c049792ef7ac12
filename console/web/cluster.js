// The cluster overview: health, capacity, I/O, nodes and their pools, running tasks and events.

import { actionButton } from './act.js';
import { renderRankings, renderRateTiles } from './activity.js';
import { renderDiskTile, renderRoomTiles, typesCall } from './capacity.js';
import { renderCharts } from './chart.js';
import { renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { percent, pluralize, formatSize } from './format.js';
import { renderConditions } from './health.js';
import { actions as nodeActions } from './nodeactions.js';
import { activeReplica, usageBar, renderError, eventList, faultMark, renderHeading, healthMark, shareLink, statusMark, nodeLink, poolBar, poolName, runningTasks } from './parts.js';

const MAX_ITEMS = 8; // maximum number of items shown from a list that has its own page

export const title = () => 'Cluster';
export const isVisible = session => !session.project;

export const subscription = () => ({
  calls: [
    { call: 'ClusterService/GetClusterStatus' },
    { call: 'NodeService/ListNodes', request: { read: { stale: true } } },
    { call: 'PoolService/ListPools' },
    { call: 'ShareService/ListShares', request: { project: '*', read: { stale: true } }, fields: ['name', 'format', 'protocol', 'fault', 'task', 'move', 'replicas'] },
    { call: 'TaskService/ListTasks', request: { project: '*', running: true, read: { stale: true } }, fields: ['share', 'received', 'total'] },
    { call: 'ClusterService/GetActivity', request: { project: '*', limit: 5 } },
    { call: 'ClusterService/GetHistory', request: { resource: 'cluster' } },
    typesCall,
  ],
  project: '*',
  history: 40,
});

export function draw(main, [status, list, disks, shares, tasks, activity, past, types], events, session, { health }) {
  if (!list.value) return updateChildren(main, renderError(list) || h('p', { class: 'empty' }, 'Loading …'));
  const cluster = status.value ?? {}, nodes = list.value.nodes ?? [], pools = disks.value?.pools ?? [], all = [...shares.rows.values()];
  const here = countReplicasByNode(all);
  document.getElementById('cluster').textContent = cluster.name || 'Cairn';
  updateChildren(main,
    h('h1', { class: 'unseen' }, 'Cluster'),
    renderHealth(health, cluster, nodes, all.length),
    h('div', { class: 'problems' }, renderError(activity), renderError(types)),
    h('div', { class: 'tiles' }, renderRoomTiles(types.value), renderDiskTile(pools, nodes), renderRateTiles(activity.value)),
    h('div', { class: 'zones' }, [...Map.groupBy(nodes, node => node.zone || '')].sort().map(([zone, members]) =>
      h('section', { class: 'zone', 'aria-label': zone ? `Zone ${zone}` : 'Nodes without a zone' },
        zone ? h('h2', {}, /^zone/i.test(zone) ? zone : `Zone ${zone}`) : h('h2', { class: 'unseen' }, 'Nodes'),
        h('div', { class: 'nodes' }, members.map(node => renderNodeCard(node, cluster, pools, here.get(node.name))))))),
    h('div', { class: 'actions' }, actionButton(session, nodeActions.add, {})),
    h('section', {}, renderHeading('Last 24 hours', renderCommand('history', 'cluster')), renderError(past), renderCharts(past.value)),
    renderRankings(activity.value),
    h('div', { class: 'columns' },
      h('section', {}, renderHeading('Running tasks', renderCommand('task', 'list', '--project', '*')), renderRunningTasks(all, nodes, tasks.rows)),
      h('section', {}, renderHeading('Recent events', renderCommand('events', '--follow', '--project', '*')), eventList(events.slice(0, MAX_ITEMS * 2)))));
}

/**
 * renderHealth shows the same summary as `cairn status`.
 * @param {{value: ?{health: string, conditions?: import('./health.js').Condition[], omitted?: string}, error: ?{message: string}}} health
 * @param {{leader?: string, answeredBy?: string}} cluster
 * @param {{state: string}[]} nodes
 * @param {number} shares how many shares and volumes there are
 */
function renderHealth(health, cluster, nodes, shares) {
  if (!health.value) return renderError(health);
  const conditions = health.value.conditions ?? [], up = nodes.filter(node => node.state === 'up');
  return h('div', { class: conditions.length ? 'verdict bad' : 'verdict good' },
    h('p', { class: 'large' }, conditions.length ? healthMark(health.value.health) : statusMark('good', 'Healthy')),
    renderError(health),
    renderConditions(health.value),
    h('p', { class: 'small' }, `${up.length} of ${pluralize(nodes.length, 'node')} up · ${pluralize(shares, 'share and volume', 'shares and volumes')}`,
      cluster.leader && ` · ${cluster.leader} is the leader`, cluster.answeredBy && ` · answered by ${cluster.answeredBy}`),
    renderCommand('status'));
}

// countReplicasByNode counts the active and standby replicas on each node.
function countReplicasByNode(shares) {
  const nodes = new Map();
  for (const replica of shares.flatMap(share => share.replicas ?? [])) {
    const counts = nodes.get(replica.node) ?? { active: 0, standby: 0 };
    counts[replica.state === 'active' ? 'active' : 'standby']++;
    nodes.set(replica.node, counts);
  }
  return nodes;
}

function renderNodeCard(node, cluster, pools, counts = { active: 0, standby: 0 }) {
  const isLeader = node.name === cluster.leader, up = node.state === 'up';
  return h('article', { class: `node ${up ? '' : 'down'}`, 'aria-label': `Node ${node.name}` },
    h('h3', {}, nodeLink(node.name), isLeader && h('span', { class: 'badge' }, 'leader'), node.witness && h('span', { class: 'badge' }, 'witness')),
    h('p', {}, up ? statusMark('good', 'up') : statusMark('bad', node.lost ? 'lost' : 'down'), node.draining && [' ', statusMark('busy', 'draining')]),
    h('p', { class: 'small' }, `serves ${counts.active}, ${pluralize(counts.standby, 'standby', 'standbys')}`),
    pools.filter(pool => pool.node === node.name).map(pool => h('div', { class: 'pool' },
      h('h4', {}, pool.name.split('/').pop(), h('span', { class: 'small' }, ` ${pool.driver}`),
        pool.frozen && [' ', statusMark('off', 'frozen')], pool.fault && [' ', faultMark(pool.fault)]),
      poolBar(pool))));
}

// renderRunningTasks lists shares with a running task, a standby that is syncing, or an active
// replica on a node that is down.
function renderRunningTasks(shares, nodes, tasks) {
  const up = new Set(nodes.filter(node => node.state === 'up').map(node => node.name));
  const rows = shares.flatMap(share => {
    const from = activeReplica(share), others = (share.replicas ?? []).filter(replica => replica !== from);
    if (from && !up.has(from.node)) {
      const next = others.find(replica => up.has(replica.node));
      return [[shareLink(share), next ? ` was served by ${from.node}; ${next.node} can take over` : ` waits for ${from.node}: no other node has a replica`]];
    }
    return runningTasks(share).map(task => {
      const copied = tasks.get(task.id), to = share.replicas?.find(replica => replica.id === task.replica);
      return [shareLink(share), ` ${task.step || task.kind}`, to && ` to ${poolName(to)}`, Number(copied?.total) > 0 && [
        usageBar(`${formatSize(copied.received)} of ${formatSize(copied.total)}`, ['used', percent(copied.received, copied.total)]), ` ${formatSize(copied.received)} of ${formatSize(copied.total)}`]];
    }).concat(others.filter(replica => replica.state === 'out_of_sync' && up.has(replica.node)).map(replica => [shareLink(share), ` is being copied to ${poolName(replica)}`]));
  });
  if (!rows.length) return h('p', { class: 'empty' }, 'No running tasks.');
  return h('ul', { class: 'moves' }, rows.slice(0, MAX_ITEMS).map(row => h('li', {}, row)), rows.length > MAX_ITEMS && h('li', {}, `and ${rows.length - MAX_ITEMS} more`));
}

// The picture of the cluster: zones, nodes, and their pools as they fill; who leads, what moves, and what happens.

import { command } from './command.js';
import { h, show } from './dom.js';
import { clock, percent, plural, size } from './format.js';
import { active, bar, errorOf, eventList, heading, healthMark, link, mark, nodeLink, poolBar, poolOf, staleNote, work } from './parts.js';

const SHOWN = 8; // of a list that has a page of its own

export const title = () => 'Cluster';

export const wants = () => ({
  calls: [
    { call: 'ClusterService/GetClusterStatus' },
    { call: 'NodeService/ListNodes', request: { read: { stale: true } } },
    { call: 'PoolService/ListPools' },
    { call: 'ShareService/ListShares', request: { project: '*', read: { stale: true } }, fields: ['name', 'format', 'protocol', 'fault', 'task', 'move', 'replicas'] },
    { call: 'TaskService/ListTasks', request: { project: '*', running: true, read: { stale: true } }, fields: ['share', 'received', 'total'] },
    { call: 'ClusterService/GetHealth' },
  ],
  project: '*',
  history: 40,
});

export function draw(main, [status, list, disks, shares, tasks, health], events) {
  if (!list.value) return show(main, errorOf(list) || h('p', { class: 'empty' }, 'Loading …'));
  const cluster = status.value ?? {}, nodes = list.value.nodes ?? [], pools = disks.value?.pools ?? [], all = [...shares.rows.values()];
  const here = hosted(all);
  document.getElementById('cluster').textContent = cluster.name || 'Cairn';
  show(main,
    h('h1', { class: 'unseen' }, 'Cluster'),
    verdict(health, cluster, nodes, all.length),
    staleNote([disks]),
    h('div', { class: 'zones' }, [...Map.groupBy(nodes, node => node.zone || '')].sort().map(([zone, members]) =>
      h('section', { class: 'zone', 'aria-label': zone ? `Zone ${zone}` : 'Nodes without a zone' },
        zone && h('h2', {}, /^zone/i.test(zone) ? zone : `Zone ${zone}`),
        h('div', { class: 'nodes' }, members.map(node => card(node, cluster, pools, here.get(node.name))))))),
    h('div', { class: 'columns' },
      h('section', {}, heading('What moves', command('task', 'list', '--project', '*')), moving(all, nodes, tasks.rows)),
      h('section', {}, heading('What happens', command('events', '--follow', '--project', '*')), eventList(events.slice(0, SHOWN * 2)))));
}

/**
 * verdict shows what `cairn status` shows.
 * @param {{value: ?{health: string, conditions?: Condition[], omitted?: string}, error: ?{message: string}}} health
 * @param {{leader?: string, answeredBy?: string}} cluster
 * @param {{state: string}[]} nodes
 * @param {number} shares how many shares and volumes there are
 */
function verdict(health, cluster, nodes, shares) {
  if (!health.value) return errorOf(health);
  const conditions = health.value.conditions ?? [], up = nodes.filter(node => node.state === 'up');
  const more = Math.max(0, conditions.length - SHOWN) + Number(health.value.omitted ?? 0);
  return h('div', { class: conditions.length ? 'verdict bad' : 'verdict good' },
    h('p', { class: 'large' }, conditions.length ? healthMark(health.value.health) : mark('good', 'All is well')),
    errorOf(health),
    conditions.length > 0 && h('ul', { class: 'conditions' }, conditions.slice(0, SHOWN).map(conditionItem), more > 0 && h('li', {}, `and ${more} more`)),
    h('p', { class: 'small' }, `${up.length} of ${plural(nodes.length, 'node')} up · ${plural(shares, 'share and volume', 'shares and volumes')}`,
      cluster.leader && ` · ${cluster.leader} leads`, cluster.answeredBy && ` · answered by ${cluster.answeredBy}`),
    command('status'));
}

/** @typedef {{resource: string, id: string, health: string, message: string, since?: string, nextStep: string}} Condition */

/** @param {Condition} condition */
function conditionItem({ resource, id, health, message, since, nextStep }) {
  const [kind, name] = resource.split('/');
  const page = { share: `#/share/${id}`, volume: `#/volume/${id}`, node: `#/node/${encodeURIComponent(name)}` }[kind];
  return h('li', {}, healthMark(health), ' ', page ? h('a', { href: page }, resource) : resource, `: ${message}`,
    h('p', { class: 'small' }, since && `Since ${clock(since)}. `, `Next step: ${nextStep}`));
}

// hosted counts by node the shares that it serves, and its standbys.
function hosted(shares) {
  const nodes = new Map();
  for (const replica of shares.flatMap(share => share.replicas ?? [])) {
    const counts = nodes.get(replica.node) ?? { active: 0, standby: 0 };
    counts[replica.state === 'active' ? 'active' : 'standby']++;
    nodes.set(replica.node, counts);
  }
  return nodes;
}

function card(node, cluster, pools, counts = { active: 0, standby: 0 }) {
  const leads = node.name === cluster.leader, up = node.state === 'up';
  return h('article', { class: `node ${up ? '' : 'down'}`, 'aria-label': `Node ${node.name}` },
    h('h3', {}, nodeLink(node.name), leads && h('span', { class: 'badge' }, 'leads')),
    h('p', {}, up ? mark('good', 'up') : mark('bad', node.lost ? 'lost' : 'down'), node.draining && [' ', mark('busy', 'draining')]),
    h('p', { class: 'small' }, `serves ${counts.active}, ${plural(counts.standby, 'standby', 'standbys')}`),
    pools.filter(pool => pool.node === node.name).map(pool => h('div', { class: 'pool' },
      h('h4', {}, pool.name.split('/').pop(), h('span', { class: 'small' }, ` ${pool.driver}`),
        pool.frozen && [' ', mark('off', 'frozen')], pool.fault && [' ', mark('bad', pool.fault.code)]),
      poolBar(pool))));
}

// moving is every share that changes its place, or waits for one.
function moving(shares, nodes, tasks) {
  const up = new Set(nodes.filter(node => node.state === 'up').map(node => node.name));
  const rows = shares.flatMap(share => {
    const from = active(share), others = (share.replicas ?? []).filter(replica => replica !== from);
    if (from && !up.has(from.node)) {
      const next = others.find(replica => up.has(replica.node));
      return [[link(share), next ? ` was served by ${from.node}; ${next.node} can take over` : ` waits for ${from.node}: no other node has a replica`]];
    }
    return work(share).map(task => {
      const copied = tasks.get(task.id), to = share.replicas?.find(replica => replica.id === task.replica);
      return [link(share), ` ${task.step || task.kind}`, to && ` to ${poolOf(to)}`, Number(copied?.total) > 0 && [
        bar(`${size(copied.received)} of ${size(copied.total)}`, ['used', percent(copied.received, copied.total)]), ` ${size(copied.received)} of ${size(copied.total)}`]];
    }).concat(others.filter(replica => replica.state === 'out_of_sync' && up.has(replica.node)).map(replica => [link(share), ` is being copied to ${poolOf(replica)}`]));
  });
  if (!rows.length) return h('p', { class: 'empty' }, 'Nothing moves.');
  return h('ul', { class: 'moves' }, rows.slice(0, SHOWN).map(row => h('li', {}, row)), rows.length > SHOWN && h('li', {}, `and ${rows.length - SHOWN} more`));
}

// Pages that consist of a single table.

import { actionButton, hasRole } from './act.js';
import { actions, cancellableTasks } from './actions.js';
import { renderCommand, allProjectsFlag, hasOneProject, projectFlag } from './command.js';
import { h, updateChildren } from './dom.js';
import { formatTime, formatSize, percent } from './format.js';
import {
  activeReplica, renderError, healthMark, isProblem, isVolume, kindOf, nodeLink, qualifiedName, renderUsage, shareLink, shareTarget, statusMark, poolName, staleNote, shareStatus,
} from './parts.js';
import { createTable } from './table.js';

// asRows presents a list that is not paginated in the form of one that is.
const asRows = (list, whole = true) => ({ rows: list, whole });

// createListPage returns a page with one table. source(answers, events) returns its rows, by default
// those of the first call. bulk lists the actions for selected shares.
function createListPage({ name, words, calls, noun, empty, columns, select = undefined, source = undefined, canCreate = false, bulk = null, descending = false, history = 0, isClusterWide = false }) {
  let rows = null, top = null;
  return {
    isClusterWide,
    title: () => name,
    subscription: session => ({ calls: calls(hasOneProject(session) ? '' : '*'), project: hasOneProject(session) ? '' : '*', history }),
    build(main, session) {
      const renderSelection = bulk && hasRole(session, 'member') ? shares => bulk.map(action => actionButton(session, action, shares.map(share => shareTarget(session, share)))) : null;
      rows = createTable({ caption: name, columns: columns(session).filter(Boolean), noun, empty, renderSelection, descending });
      top = h('div');
      main.replaceChildren(h('div', { class: 'heading' }, h('h1', {}, name), canCreate && actionButton(session, actions.create, { noun }),
        renderCommand(...words, ...(isClusterWide ? [] : allProjectsFlag(session)))), top, rows.element);
    },
    draw(_, answers, events) {
      updateChildren(top, answers.map(renderError), staleNote(answers));
      rows.update(source?.(answers, events) ?? answers[0], select?.(answers));
    },
  };
}

const projectColumn = session => !hasOneProject(session) && { name: 'Project', value: row => row.project };

const shareFields = ['project', 'name', 'format', 'protocol', 'type', 'size', 'status', 'manila_status', 'fault', 'health', 'conditions', 'task', 'move', 'replicas', 'usage.bytes', 'attachments'];

const createShareListPage = (name, noun, format, fits) => createListPage({
  name, noun, canCreate: true, bulk: [actions.snapshot, actions.delete], words: [noun, 'list'], empty: `There is no ${noun} yet: cairn ${noun} create NAME --size 10GiB`,
  calls: project => [{ call: 'ShareService/ListShares', request: { project, format, read: { stale: true, usage: true } }, fields: shareFields }],
  select: () => fits,
  columns: session => [
    { name: 'Name', value: row => row.name, cell: shareLink },
    projectColumn(session),
    { name: 'State', value: row => (row.fault ? ` ${row.fault.code}` : row.conditions?.length ? ` ${row.health}` : row.manilaStatus), cell: shareStatus },
    { name: 'Size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
    { name: 'Used', value: row => (row.usage ? percent(row.usage.bytes, row.size) : -1), cell: row => renderUsage(row.usage ? row.usage.bytes : -1, row.size) },
    { name: 'Protocol', value: row => row.protocol },
    { name: 'Type', value: row => row.type },
    noun === 'volume' && { name: 'Attached to', value: row => (row.attachments ?? []).map(rule => rule.who).join(', ') },
    { name: 'Served by', value: row => poolName(activeReplica(row)) },
    { name: 'Standbys', value: row => (row.replicas ?? []).filter(replica => replica.state !== 'active').map(poolName).join(', ') },
  ],
});

export const shares = createShareListPage('Shares', 'share', 'files', share => !isVolume(share));
export const volumes = createShareListPage('Volumes', 'volume', 'block', isVolume);

export const deleted = createListPage({
  name: 'Recycle bin', noun: 'item', words: ['share', 'list', '--deleted'], empty: 'The recycle bin is empty.', bulk: [actions.erase],
  calls: project => [{ call: 'ShareService/ListShares', request: { project, deleted: true, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    { name: 'Kind', value: kindOf },
    projectColumn(session),
    { name: 'Size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
    { name: 'Deleted', value: row => row.deletedAt, cell: row => formatTime(row.deletedAt) },
    { name: 'Restorable until', value: row => row.restorableUntil, cell: row => formatTime(row.restorableUntil) },
    { name: 'Actions', value: () => '', cell: row => [actions.restore, actions.erase].map(action => actionButton(session, action, shareTarget(session, row))) },
  ],
});

const usedBytes = pool => (Number(pool.free ?? 0) < 0 ? -1 : Number(pool.total ?? 0) - Number(pool.free ?? 0));
const poolState = pool => pool.fault?.message ?? pool.conditions?.[0]?.message ?? '';

export const pools = createListPage({
  name: 'Pools', noun: 'pool', words: ['pool', 'list'], empty: 'No node has a pool.', isClusterWide: true,
  calls: () => [{ call: 'PoolService/ListPools' }],
  source: ([{ value }]) => asRows(value?.pools ?? [], Boolean(value)),
  columns: session => [
    { name: 'Name', value: row => row.name },
    { name: 'Node', value: row => row.node, cell: row => nodeLink(row.node) },
    { name: 'State', value: row => row.health, cell: row => [healthMark(row.health), row.frozen && [' ', statusMark('off', 'frozen')], h('p', { class: 'small' }, poolState(row))] },
    { name: 'Driver', value: row => row.driver },
    { name: 'Size', value: row => Number(row.total ?? 0), cell: row => formatSize(row.total), number: true },
    { name: 'Used', value: row => percent(usedBytes(row), row.total), cell: row => renderUsage(usedBytes(row), row.total) },
    { name: 'Provisioned', value: row => Number(row.provisioned ?? 0), cell: row => formatSize(row.provisioned), number: true },
    { name: 'Replicas', value: row => Number(row.replicas ?? 0), number: true },
    { name: 'Actions', value: () => '', cell: row => actionButton(session, row.frozen ? actions.thaw : actions.freeze, { pool: row.name }) },
  ],
});

export const snapshots = createListPage({
  name: 'Snapshots', noun: 'snapshot', words: ['snapshot', 'list'], empty: 'There is no snapshot yet: cairn snapshot create SHARE NAME',
  calls: project => [{ call: 'SnapshotService/ListSnapshots', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Resource', value: row => row.shareName, cell: row => h('a', { href: `#/${row.shareName.startsWith('volume/') ? 'volume' : 'share'}/${row.share}` }, row.shareName) },
    { name: 'Snapshot', value: row => row.name },
    projectColumn(session),
    { name: 'State', value: row => row.status, cell: row => (row.fault ? statusMark('bad', row.fault.code) : statusMark(row.status === 'available' ? 'good' : 'busy', row.status)) },
    { name: 'Created', value: row => row.createdAt, cell: row => formatTime(row.createdAt) },
    { name: 'Size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
  ],
});

export const groups = createListPage({
  name: 'Groups', noun: 'group', words: ['group', 'list'], empty: 'There is no group yet: cairn group create NAME --member share/NAME',
  calls: project => [{ call: 'GroupService/ListGroups', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    projectColumn(session),
    { name: 'Members', value: row => (row.members ?? []).map(member => member.name).join(', '), cell: row => (row.members ?? []).map((member, i) =>
      [i > 0 && ', ', h('a', { href: `#/${member.name.split('/')[0]}/${member.share}` }, member.name)]) },
    { name: 'Description', value: row => row.description ?? '' },
  ],
});

const serverStates = { active: 'good', error: 'bad' };
const serverStatus = row => statusMark(serverStates[row.status] ?? 'busy', row.status);
const joinSubnets = (network, values) => (network.subnets ?? []).flatMap(values).filter(Boolean).join(', ');

export const networks = createListPage({
  name: 'Networks', noun: 'share network', words: ['share-network', 'list'], empty: 'There is no share network yet: cairn share-network create NAME',
  calls: project => [{ call: 'NetworkService/ListShareNetworks', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    projectColumn(session),
    { name: 'State', value: row => row.status, cell: serverStatus },
    { name: 'Addresses', value: row => joinSubnets(row, subnet => [subnet.ipv4?.cidr, subnet.ipv6?.cidr]) },
    { name: 'Segments', value: row => joinSubnets(row, ({ segment }) => segment && [segment.physicalNetwork, segment.kind, segment.tag].filter(Boolean).join(':')) },
    { name: 'Security services', value: row => (row.securityServices ?? []).map(service => service.name).join(', ') },
    { name: 'Servers', value: row => row.serverIds?.length ?? 0, number: true },
  ],
});

const servedShares = server => (server.shares ?? []).filter(share => !share.deleted);
const serverMove = ({ move }) => (move?.state === 'running' ? `moving to ${move.target}: ${move.step}, ${move.percent ?? 0} %` : '');

export const servers = createListPage({
  name: 'Share servers', noun: 'share server', words: ['share-server', 'list'], empty: 'There is no share server yet. The first share of a share network starts one.',
  calls: project => [{ call: 'ShareServerService/ListShareServers', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    projectColumn(session),
    { name: 'Network', value: row => row.network },
    { name: 'State', value: row => row.status, cell: row => (row.conditions?.length && !row.fault ? healthMark(row.health) : serverStatus(row)) },
    { name: 'Node', value: row => row.node },
    { name: 'Addresses', value: row => row.addresses.join(', ') },
    { name: 'Shares', value: row => servedShares(row).map(share => share.name).join(', '), cell: row => servedShares(row).map((share, i) => [i > 0 && ', ', shareLink(share)]) },
    { name: 'Note', value: row => row.conditions?.[0]?.message ?? serverMove(row) },
  ],
});

const states = { running: 'busy', succeeded: 'good', failed: 'bad', cancelled: 'off' };

// A task has only its share's ID, so the names come from a second list.
let names = new Map();
const taskShareName = task => names.get(task.share)?.name ?? task.shareName ?? task.share ?? '';
const cancelButton = (session, task) => task.state === 'running' && cancellableTasks.includes(task.kind) && actionButton(session, actions.cancel, {
  task: task.id, kind: task.kind, project: task.project, name: names.has(task.share) ? qualifiedName(names.get(task.share)) : 'the cluster', flags: projectFlag(session, task.project),
});

export const tasks = createListPage({
  name: 'Tasks', noun: 'task', words: ['task', 'list'], empty: 'There are no tasks yet.',
  calls: project => [
    { call: 'TaskService/ListTasks', request: { project, read: { stale: true } } },
    { call: 'ShareService/ListShares', request: { project, read: { stale: true } }, fields: ['name', 'format', 'protocol'] },
  ],
  select: answers => {
    names = answers[1].rows;
    return () => true;
  },
  columns: session => [
    { name: 'State', value: row => `${row.state === 'running' ? 0 : 1} ${row.state}`, cell: row => statusMark(states[row.state] ?? 'off', row.step || row.state) },
    { name: 'Task', value: row => row.kind },
    { name: 'Resource', value: taskShareName, cell: row => (names.has(row.share) ? shareLink(names.get(row.share)) : taskShareName(row)) },
    { name: 'Progress', value: row => Number(row.received ?? 0), cell: row => (Number(row.total) ? `${formatSize(row.received)} of ${formatSize(row.total)}` : ''), number: true },
    { name: 'Started', value: row => row.startedAt, cell: row => formatTime(row.startedAt) },
    { name: 'Ended', value: row => row.endedAt ?? '', cell: row => (row.endedAt ? formatTime(row.endedAt) : '') },
    { name: 'Reason', value: row => row.fault?.message ?? row.reason ?? '' },
    { name: 'Actions', value: () => '', cell: row => cancelButton(session, row) },
  ],
});

export const events = createListPage({
  name: 'Events', noun: 'event', words: ['events', '--follow'], empty: 'No events yet.', history: 1000, descending: true,
  calls: () => [],
  source: (_, all) => asRows(all),
  columns: session => [
    { name: 'Time', value: row => Number(row.seq), cell: row => h('time', { datetime: row.at }, formatTime(row.at)) },
    { name: 'Kind', value: row => (isProblem(row) ? `problem ${row.kind}` : row.kind), cell: row => (isProblem(row) ? statusMark('bad', row.kind) : row.kind) },
    projectColumn(session),
    { name: 'Message', value: row => row.message },
    { name: 'User', value: row => row.user ?? '' },
  ],
});

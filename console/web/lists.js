// The lists of shares, volumes, snapshots, pools, tasks and events.

import { actionButton } from './act.js';
import { actions, cancellableTasks } from './actions.js';
import { projectFlag } from './command.js';
import { h } from './dom.js';
import { snapshotLink } from './files.js';
import { formatTime, formatSize, percent } from './format.js';
import { actionsColumn, asRows, createListPage, projectColumn } from './listpage.js';
import { describeLock } from './locks.js';
import {
  activeReplica, faultMark, healthMark, isProblem, isVolume, kindOf, nodeLink, qualifiedName, renderUsage, shareLink, shareTarget, statusMark, poolName, shareStatus,
} from './parts.js';
import { actions as poolActions, renderPoolButtons } from './pools.js';

const shareFields = ['project', 'name', 'format', 'protocol', 'type', 'size', 'status', 'manila_status', 'fault', 'health', 'conditions', 'task', 'move', 'replicas', 'usage.bytes', 'attachments'];

const createShareListPage = (name, noun, format, fits) => createListPage({
  name, noun, create: [actions.create, { noun }], bulk: [actions.snapshot, actions.delete], words: [noun, 'list'], empty: `There is no ${noun} yet.`,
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
  name: 'Recycle bin', noun: 'item', words: ['share', 'list', '--deleted'], moreWords: ['volume', 'list', '--deleted'], empty: 'The recycle bin is empty.', bulk: [actions.erase],
  calls: project => [{ call: 'ShareService/ListShares', request: { project, deleted: true, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    { name: 'Kind', value: kindOf },
    projectColumn(session),
    { name: 'Size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
    { name: 'Deleted', value: row => row.deletedAt, cell: row => formatTime(row.deletedAt) },
    { name: 'Restorable until', value: row => row.restorableUntil, cell: row => formatTime(row.restorableUntil) },
    { name: 'Locked until', value: row => row.lockedUntil ?? '', cell: describeLock },
    actionsColumn(row => [actions.restore, !row.lockedUntil && actions.erase].map(action => action && actionButton(session, action, shareTarget(session, row)))),
  ],
});

export const unplaced = createListPage({
  name: 'Unplaced', noun: 'request', words: ['share', 'list', '--unplaced'], moreWords: ['volume', 'list', '--unplaced'], empty: 'No failed request is recorded.', bulk: [actions.deleteUnplaced],
  calls: project => [{ call: 'ShareService/ListShares', request: { project, unplaced: true, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.displayName || row.id },
    { name: 'Kind', value: kindOf },
    projectColumn(session),
    { name: 'Size', value: row => Number(row.size ?? 0), cell: row => formatSize(row.size ?? 0), number: true },
    { name: 'Requested', value: row => row.createdAt, cell: row => formatTime(row.createdAt) },
    { name: 'Reason', value: row => row.fault.message ?? '' },
    actionsColumn(row => actionButton(session, actions.deleteUnplaced, shareTarget(session, row))),
  ],
});

const usedBytes = pool => (Number(pool.free ?? 0) < 0 ? -1 : Number(pool.total ?? 0) - Number(pool.free ?? 0));
const poolState = pool => pool.fault?.message ?? pool.conditions?.[0]?.message ?? '';

export const pools = createListPage({
  name: 'Pools', noun: 'pool', words: ['pool', 'list'], empty: 'No node has a pool.', hasProjects: false, isVisible: session => !session.project,
  create: [[poolActions.add, poolActions.format], {}],
  calls: () => [{ call: 'PoolService/ListPools' }],
  source: ([{ value }]) => asRows(value?.pools ?? [], Boolean(value)),
  columns: session => [
    { name: 'Name', value: row => row.name },
    { name: 'Node', value: row => row.node, cell: row => nodeLink(row.node) },
    { name: 'State', value: row => row.health, cell: row => [healthMark(row.health), row.frozen && [' ', statusMark('off', row.retiring ? 'retiring' : 'frozen')], h('p', { class: 'small' }, poolState(row))] },
    { name: 'Driver', value: row => `${row.driver} ${row.location ?? ''}`, cell: row => [row.driver, h('p', { class: 'small' }, row.location)] },
    { name: 'Size', value: row => Number(row.total ?? 0), cell: row => formatSize(row.total), number: true },
    { name: 'Used', value: row => percent(usedBytes(row), row.total), cell: row => renderUsage(usedBytes(row), row.total) },
    { name: 'Provisioned', value: row => Number(row.provisioned ?? 0), cell: row => formatSize(row.provisioned), number: true },
    { name: 'Replicas', value: row => Number(row.replicas ?? 0), number: true },
    actionsColumn(row => renderPoolButtons(session, row)),
  ],
});

export const snapshots = createListPage({
  name: 'Snapshots', noun: 'snapshot', words: ['snapshot', 'list'], empty: 'There is no snapshot yet. Take one on the page of a share or volume.',
  calls: project => [{ call: 'SnapshotService/ListSnapshots', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Resource', value: row => row.shareName, cell: row => h('a', { href: `#/${row.shareName.startsWith('volume/') ? 'volume' : 'share'}/${row.share}` }, row.shareName) },
    { name: 'Snapshot', value: row => row.name, cell: row => snapshotLink(session, { id: row.share, project: row.project, format: row.shareName.startsWith('volume/') ? 'block' : 'files' }, row) },
    projectColumn(session),
    { name: 'State', value: row => row.status, cell: row => (row.fault ? faultMark(row.fault) : statusMark(row.status === 'available' ? 'good' : 'busy', row.status)) },
    { name: 'Created', value: row => row.createdAt, cell: row => formatTime(row.createdAt) },
    { name: 'Locked until', value: row => row.lockedUntil ?? '', cell: describeLock },
    { name: 'Size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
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
  name: 'Tasks', noun: 'task', words: ['task', 'list', '--all'], empty: 'There was no task in the last 24 hours.', descending: true,
  calls: project => [
    { call: 'TaskService/ListTasks', request: { project, all: true, read: { stale: true } } },
    { call: 'ShareService/ListShares', request: { project, read: { stale: true } }, fields: ['name', 'format', 'protocol'] },
  ],
  select: answers => {
    names = answers[1].rows;
    return () => true;
  },
  columns: session => [
    { name: 'State', value: row => `${row.state === 'running' ? 1 : 0} ${row.startedAt} ${row.state}`, cell: row => statusMark(states[row.state] ?? 'off', row.step || row.state) },
    { name: 'Task', value: row => row.kind },
    { name: 'Resource', value: taskShareName, cell: row => (names.has(row.share) ? shareLink(names.get(row.share)) : taskShareName(row)) },
    { name: 'Progress', value: row => Number(row.received ?? 0), cell: row => (Number(row.total) ? `${formatSize(row.received)} of ${formatSize(row.total)}` : ''), number: true },
    { name: 'Started', value: row => row.startedAt, cell: row => formatTime(row.startedAt) },
    { name: 'Ended', value: row => row.endedAt ?? '', cell: row => (row.endedAt ? formatTime(row.endedAt) : '') },
    { name: 'Reason', value: row => row.fault?.message ?? row.reason ?? (row.waitsFor ? `waits for ${row.waitsFor}` : '') },
    actionsColumn(row => cancelButton(session, row)),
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

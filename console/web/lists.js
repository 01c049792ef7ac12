// Pages that consist of a single table.

import { actionButton } from './act.js';
import { actions } from './actions.js';
import { renderCommand, allProjectsFlag, hasOneProject } from './command.js';
import { h, updateChildren } from './dom.js';
import { formatTime, formatSize } from './format.js';
import { activeReplica, renderError, eventList, healthMark, isVolume, shareLink, statusMark, poolName, staleNote, shareStatus } from './parts.js';
import { createTable } from './table.js';

// createListPage returns a page with one table. The page's first API call provides the rows.
function createListPage({ name, words, calls, noun, empty, columns, select = undefined, canCreate = false }) {
  let rows = null, top = null;
  return {
    title: () => name,
    subscription: session => ({ calls: calls(hasOneProject(session) ? '' : '*'), project: hasOneProject(session) ? '' : '*' }),
    build(main, session) {
      const all = columns(session).filter(Boolean);
      rows = createTable({ caption: name, columns: all, noun, empty });
      top = h('div');
      main.replaceChildren(h('div', { class: 'heading' }, h('h1', {}, name), canCreate && actionButton(session, actions.create, { noun }), renderCommand(...words, ...allProjectsFlag(session))), top, rows.element);
    },
    draw(_, answers) {
      updateChildren(top, renderError(answers[0]), staleNote(answers));
      rows.update(answers[0], select?.(answers));
    },
  };
}

const projectColumn = session => !hasOneProject(session) && { name: 'Project', value: row => row.project };

const shareFields = ['project', 'name', 'format', 'protocol', 'type', 'size', 'status', 'manila_status', 'fault', 'health', 'conditions', 'task', 'move', 'replicas', 'usage'];

const createShareListPage = (name, noun, format, fits) => createListPage({
  name, noun, canCreate: true, words: [noun, 'list'], empty: `There is no ${noun} yet: cairn ${noun} create NAME --size 10GiB`,
  calls: project => [{ call: 'ShareService/ListShares', request: { project, format, read: { stale: true } }, fields: shareFields }],
  select: () => fits,
  columns: session => [
    { name: 'Name', value: row => row.name, cell: shareLink },
    projectColumn(session),
    { name: 'State', value: row => (row.fault ? ` ${row.fault.code}` : row.conditions?.length ? ` ${row.health}` : row.manilaStatus), cell: shareStatus },
    { name: 'Size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
    { name: 'Type', value: row => row.type },
    { name: 'Served by', value: row => poolName(activeReplica(row)) },
    { name: 'Standbys', value: row => (row.replicas ?? []).filter(replica => replica.state !== 'active').map(poolName).join(', ') },
  ],
});

export const shares = createShareListPage('Shares', 'share', 'files', share => !isVolume(share));
export const volumes = createShareListPage('Volumes', 'volume', 'block', isVolume);

export const snapshots = createListPage({
  name: 'Snapshots', noun: 'snapshot', words: ['snapshot', 'list'], empty: 'There is no snapshot yet: cairn snapshot create SHARE NAME',
  calls: project => [{ call: 'SnapshotService/ListSnapshots', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Resource', value: row => row.shareName, cell: row => h('a', { href: `#/${row.shareName.startsWith('volume/') ? 'volume' : 'share'}/${row.share}` }, row.shareName) },
    { name: 'Snapshot', value: row => row.name },
    projectColumn(session),
    { name: 'State', value: row => row.status, cell: row => (row.fault ? statusMark('bad', row.fault.code) : statusMark(row.status === 'available' ? 'good' : 'busy', row.status)) },
    { name: 'Created', value: row => row.createdAt, cell: row => formatTime(row.createdAt) },
    { name: 'Share’s size', value: row => Number(row.size), cell: row => formatSize(row.size), number: true },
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
const taskShareName = task => names.get(task.share)?.name ?? task.share;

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
  columns: () => [
    { name: 'State', value: row => `${row.state === 'running' ? 0 : 1} ${row.state}`, cell: row => statusMark(states[row.state] ?? 'off', row.step || row.state) },
    { name: 'Task', value: row => row.kind },
    { name: 'Resource', value: taskShareName, cell: row => (names.has(row.share) ? shareLink(names.get(row.share)) : row.share) },
    { name: 'Progress', value: row => Number(row.received ?? 0), cell: row => (Number(row.total) ? `${formatSize(row.received)} of ${formatSize(row.total)}` : ''), number: true },
    { name: 'Started', value: row => row.startedAt, cell: row => formatTime(row.startedAt) },
    { name: 'Ended', value: row => row.endedAt ?? '', cell: row => (row.endedAt ? formatTime(row.endedAt) : '') },
    { name: 'Reason', value: row => row.fault?.message ?? row.reason ?? '' },
  ],
});

export const events = {
  title: () => 'Events',
  subscription: session => ({ calls: [], history: 300, project: hasOneProject(session) ? '' : '*' }),
  draw: (main, _, all, session) => updateChildren(main,
    h('div', { class: 'heading' }, h('h1', {}, 'Events'), renderCommand('events', '--follow', ...allProjectsFlag(session))),
    eventList(all)),
};


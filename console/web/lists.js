// The pages with one table each.

import { button } from './act.js';
import { actions } from './actions.js';
import { command, everywhere, hasOneProject } from './command.js';
import { h, show } from './dom.js';
import { clock, size } from './format.js';
import { active, errorOf, eventList, isVolume, link, mark, poolOf, staleNote, statusOf } from './parts.js';
import { table } from './table.js';

// page makes a page of a table: its first call has the rows.
function page({ name, words, calls, noun, empty, columns, select = undefined, makes = false }) {
  let rows = null, top = null;
  return {
    title: () => name,
    wants: session => ({ calls: calls(hasOneProject(session) ? '' : '*'), project: hasOneProject(session) ? '' : '*' }),
    build(main, session) {
      const all = columns(session).filter(Boolean);
      rows = table({ caption: name, columns: all, noun, empty });
      top = h('div');
      main.replaceChildren(h('div', { class: 'heading' }, h('h1', {}, name), makes && button(session, actions.create, { noun }), command(...words, ...everywhere(session))), top, rows.element);
    },
    draw(_, answers) {
      show(top, errorOf(answers[0]), staleNote(answers));
      rows.update(answers[0], select?.(answers));
    },
  };
}

const project = session => !hasOneProject(session) && { name: 'Project', value: row => row.project };

const shareFields = ['project', 'name', 'format', 'protocol', 'type', 'size', 'status', 'manila_status', 'fault', 'health', 'conditions', 'task', 'move', 'replicas', 'usage'];

const sharePage = (name, noun, format, fits) => page({
  name, noun, makes: true, words: [noun, 'list'], empty: `There is no ${noun} yet: cairn ${noun} create NAME --size 10GiB`,
  calls: project => [{ call: 'ShareService/ListShares', request: { project, format, read: { stale: true } }, fields: shareFields }],
  select: () => fits,
  columns: session => [
    { name: 'Name', value: row => row.name, cell: link },
    project(session),
    { name: 'State', value: row => (row.fault ? ` ${row.fault.code}` : row.conditions?.length ? ` ${row.health}` : row.manilaStatus), cell: statusOf },
    { name: 'Size', value: row => Number(row.size), cell: row => size(row.size), number: true },
    { name: 'Type', value: row => row.type },
    { name: 'Served by', value: row => poolOf(active(row)) },
    { name: 'Standbys', value: row => (row.replicas ?? []).filter(replica => replica.state !== 'active').map(poolOf).join(', ') },
  ],
});

export const shares = sharePage('Shares', 'share', 'files', share => !isVolume(share));
export const volumes = sharePage('Volumes', 'volume', 'block', isVolume);

export const snapshots = page({
  name: 'Snapshots', noun: 'snapshot', words: ['snapshot', 'list'], empty: 'There is no snapshot yet: cairn snapshot create SHARE NAME',
  calls: project => [{ call: 'SnapshotService/ListSnapshots', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Of', value: row => row.shareName, cell: row => h('a', { href: `#/${row.shareName.startsWith('volume/') ? 'volume' : 'share'}/${row.share}` }, row.shareName) },
    { name: 'Snapshot', value: row => row.name },
    project(session),
    { name: 'State', value: row => row.status, cell: row => (row.fault ? mark('bad', row.fault.code) : mark(row.status === 'available' ? 'good' : 'busy', row.status)) },
    { name: 'Created', value: row => row.createdAt, cell: row => clock(row.createdAt) },
    { name: 'Share’s size', value: row => Number(row.size), cell: row => size(row.size), number: true },
  ],
});

export const groups = page({
  name: 'Groups', noun: 'group', words: ['group', 'list'], empty: 'There is no group yet: cairn group create NAME --member share/NAME',
  calls: project => [{ call: 'GroupService/ListGroups', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    project(session),
    { name: 'Members', value: row => (row.members ?? []).map(member => member.name).join(', '), cell: row => (row.members ?? []).map((member, i) =>
      [i > 0 && ', ', h('a', { href: `#/${member.name.split('/')[0]}/${member.share}` }, member.name)]) },
    { name: 'Description', value: row => row.description ?? '' },
  ],
});

const states = { running: 'busy', succeeded: 'good', failed: 'bad', cancelled: 'off' };

// A task knows the ID of its share only, so names come from a second list.
let names = new Map();
const nameOf = task => names.get(task.share)?.name ?? task.share;

export const tasks = page({
  name: 'Tasks', noun: 'task', words: ['task', 'list'], empty: 'There was no task yet.',
  calls: project => [
    { call: 'TaskService/ListTasks', request: { project, read: { stale: true } } },
    { call: 'ShareService/ListShares', request: { project, read: { stale: true } }, fields: ['name', 'format', 'protocol'] },
  ],
  select: answers => {
    names = answers[1].rows;
    return () => true;
  },
  columns: () => [
    { name: 'State', value: row => `${row.state === 'running' ? 0 : 1} ${row.state}`, cell: row => mark(states[row.state] ?? 'off', row.step || row.state) },
    { name: 'Task', value: row => row.kind },
    { name: 'Of', value: nameOf, cell: row => (names.has(row.share) ? link(names.get(row.share)) : row.share) },
    { name: 'Done', value: row => Number(row.received ?? 0), cell: row => (Number(row.total) ? `${size(row.received)} of ${size(row.total)}` : ''), number: true },
    { name: 'Began', value: row => row.startedAt, cell: row => clock(row.startedAt) },
    { name: 'Ended', value: row => row.endedAt ?? '', cell: row => (row.endedAt ? clock(row.endedAt) : '') },
    { name: 'Why', value: row => row.fault?.message ?? row.reason ?? '' },
  ],
});

export const events = {
  title: () => 'Events',
  wants: session => ({ calls: [], history: 300, project: hasOneProject(session) ? '' : '*' }),
  draw: (main, _, all, session) => show(main,
    h('div', { class: 'heading' }, h('h1', {}, 'Events'), command('events', '--follow', ...everywhere(session))),
    eventList(all)),
};


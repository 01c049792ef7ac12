// Groups: their list, the page of one group, and their actions.

import { actionButton, defineActions } from './act.js';
import { bareName, flag, listedProject, projectFlag, renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { descriptionField, nameField, projectField } from './fields.js';
import { formatLatency, formatTime } from './format.js';
import { createListPage, projectColumn } from './listpage.js';
import { describeLock, lockAction } from './locks.js';
import { listAll } from './lookup.js';
import { faultMark, isMissing, qualifiedName, renderError, renderFacts, renderHeading, renderMissing, renderTable, resourceLink, statusMark } from './parts.js';
import { actions as scheduleActions, renderSchedules, schedulesCall, snapshotRow } from './schedules.js';

const failoverPoints = { newest: 'the newest data of each member', snapshot: 'the newest group snapshot' };

// memberField offers the shares and volumes of the project that are in no group.
async function memberField(on) {
  const shares = await listAll('ShareService/ListShares', { project: on.project }, 'shares');
  const names = shares.filter(share => !share.group).map(qualifiedName);
  if (!names.length) throw new Error(`Project ${on.project} has no share or volume that is not in a group.`);
  return [{ name: 'member', label: 'Share or volume', options: names.sort().map(name => [name, name]), autofocus: true }];
}

// The API names a share without its kind.
const memberArg = name => name.replace(/^share\//, '');

export const actions = defineActions('group', {
  create: {
    minRole: 'member', label: 'Create', call: 'GroupService/CreateGroup',
    title: () => 'Create a group',
    about: 'The snapshot of a group has all its members at the same instant. Add the members on the page of the group.',
    fields: async (_, session) => [nameField('Name'), descriptionField(), await projectField(session)],
    request: (_, { name, description, project }) => ({ name, description, project }),
    cliArgs: (_, { name, description, project }, session) => ['group', 'create', name || 'NAME', ...flag('--description', description), ...projectFlag(session, project)],
  },
  edit: {
    minRole: 'member', label: 'Edit', call: 'GroupService/UpdateGroup',
    title: on => `Edit ${on.name}`,
    fields: on => [descriptionField(on.description), { name: 'failover', label: 'After a failover, members continue from', value: on.failover, options: Object.entries(failoverPoints) }],
    request: (on, { description, failover }) => ({ group: on.id, description, failover }),
    cliArgs: (on, { description, failover }) => ['group', 'set', bareName(on), `--description=${description}`, '--failover', failover, ...on.flags],
  },
  add: {
    minRole: 'member', label: 'Add', call: 'GroupService/UpdateGroup',
    title: on => `Add a member to ${on.name}`,
    fields: memberField,
    request: (on, { member }) => ({ group: on.id, project: on.project, add: [memberArg(member)] }),
    cliArgs: (on, { member }) => ['group', 'add', bareName(on), member, ...on.flags],
  },
  remove: {
    minRole: 'member', label: 'Remove', call: 'GroupService/UpdateGroup',
    title: on => `Remove ${on.member} from ${on.name}`,
    about: 'Its data and its snapshots are retained.',
    request: on => ({ group: on.id, project: on.project, remove: [on.share] }),
    cliArgs: on => ['group', 'remove', bareName(on), on.member, ...on.flags],
  },
  promote: {
    minRole: 'operator', label: 'Promote', call: 'GroupService/PromoteGroup',
    title: on => `Promote the replicas of ${on.name}`,
    about: 'Nothing is lost. Clients cannot write for about a second.',
    fields: () => [{ name: 'node', label: 'Node', hint: 'empty: the cluster chooses', autofocus: true }],
    request: (on, { node }) => ({ group: on.id, node }),
    cliArgs: (on, { node }) => ['group', 'promote', bareName(on), ...flag('--to', node), ...on.flags],
  },
  delete: {
    minRole: 'member', label: 'Delete', call: 'GroupService/DeleteGroup',
    title: on => `Delete ${on.name}`,
    about: 'To keep the members, first remove them from the group.',
    fields: () => [{ name: 'members', type: 'checkbox', label: 'Delete the members and their data too' }, { name: 'snapshots', type: 'checkbox', label: 'Delete the snapshots too' }],
    risk: () => 'The group will be deleted, and with it what you have selected above',
    request: (on, { members, snapshots }) => ({ group: on.id, members, snapshots }),
    cliArgs: (on, { members, snapshots }) => ['group', 'delete', bareName(on), ...flag('--with-members', members), ...flag('--snapshots', snapshots), ...on.flags],
  },
  snapshot: {
    minRole: 'member', label: 'Take a snapshot', call: 'GroupService/CreateGroupSnapshot',
    title: on => `Take a snapshot of ${on.name}`,
    fields: () => [nameField('Name')],
    request: (on, { name }) => ({ group: on.id, name }),
    cliArgs: (on, { name }) => ['group', 'snapshot', 'create', bareName(on), name || 'NAME', ...on.flags],
  },
  revert: {
    minRole: 'member', label: 'Revert', call: 'GroupService/RevertGroup',
    title: on => `Revert ${on.name} to ${on.snapshot}`,
    about: 'Volumes must be detached. Newer snapshots are retained. If a ZFS pool would have to delete them, use the command below with --snapshots.',
    risk: on => `All members of ${on.name} will lose all changes since snapshot ${on.snapshot}`,
    request: on => ({ snapshot: on.snapshotID }),
    cliArgs: on => ['group', 'snapshot', 'revert', bareName(on), on.snapshot, ...on.flags],
  },
  clone: {
    minRole: 'member', label: 'Clone', call: 'GroupService/CreateGroup',
    title: on => `Clone snapshot ${on.snapshot} of ${on.name}`,
    about: 'The new group gets a clone of each member, named GROUP-MEMBER.',
    fields: () => [nameField('Name of the new group')],
    request: (on, { name }) => ({ name, project: on.project, sourceSnapshot: on.snapshotID }),
    cliArgs: (on, { name }) => ['group', 'create', name || 'NAME', '--from-snapshot', `${bareName(on)}/${on.snapshot}`, ...on.flags],
  },
  lockSnapshot: lockAction('GroupService/LockGroupSnapshot', on => ['group', 'snapshot', 'lock', bareName(on)]),
  deleteSnapshot: {
    minRole: 'member', label: 'Delete', call: 'GroupService/DeleteGroupSnapshot',
    title: on => `Delete snapshot ${on.snapshot} of ${on.name}`,
    risk: () => 'The snapshots of all members will be deleted, and cannot be restored',
    request: on => ({ snapshot: on.snapshotID }),
    cliArgs: on => ['group', 'snapshot', 'delete', bareName(on), on.snapshot, ...on.flags],
  },
});

const renderStatus = ({ fault = null, status }) => (fault
  ? [faultMark(fault), h('p', { class: 'small' }, fault.message)]
  : statusMark(status === 'available' ? 'good' : 'busy', status));

// A group has the fault of its first faulty member.
const withMemberFault = group => ({ status: group.status, fault: group.members?.find(member => member.fault)?.fault });

export const list = createListPage({
  name: 'Groups', noun: 'group', words: ['group', 'list'], empty: 'There is no group yet.', create: [actions.create, {}],
  calls: project => [{ call: 'GroupService/ListGroups', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name, cell: row => h('a', { href: `#/group/${row.id}` }, row.name) },
    projectColumn(session),
    { name: 'State', value: row => withMemberFault(row).fault?.code ?? row.status, cell: row => renderStatus(withMemberFault(row)) },
    {
      name: 'Members', value: row => (row.members ?? []).map(member => member.name).join(', '),
      cell: row => (row.members ?? []).map((member, i) => [i > 0 && ', ', resourceLink(member.name, member.share)]),
    },
    { name: 'Description', value: row => row.description ?? '' },
  ],
});

function renderSnapshots(snapshots, button) {
  if (!snapshots.length) return h('p', { class: 'empty' }, 'No snapshots yet.');
  const newest = snapshots.sort((a, b) => b.createdAt.localeCompare(a.createdAt));
  return [
    renderTable('Snapshots', ['Name', 'Created', 'State', 'Members', 'Clients paused', 'Locked until', 'Actions'], newest.slice(0, 100).map(one => [
      one.name, formatTime(one.createdAt), renderStatus(one), (one.members ?? []).map(member => member.name || 'lost').join(', '), one.heldUs && formatLatency(one.heldUs / 1e6), describeLock(one),
      [...(one.status === 'available' ? [actions.revert, actions.clone, actions.lockSnapshot] : []), ...(one.lockedUntil ? [] : [actions.deleteSnapshot])]
        .map(action => button(action, { snapshot: one.name, snapshotID: one.id })),
    ])),
    newest.length > 100 && h('p', { class: 'small' }, `and ${newest.length - 100} older ones`),
  ];
}

export const detail = {
  title: () => 'Group',
  subscription: (session, { id }) => ({
    calls: [
      { call: 'GroupService/GetGroup', request: { group: id } },
      { call: 'GroupService/ListGroupSnapshots', request: { group: id, read: { stale: true } } },
      schedulesCall({ share: `group/${id}` }),
    ],
    project: listedProject(session),
  }),
  draw(main, answers, _, session) {
    const [found, snapshots, schedules] = answers, group = found.value?.group;
    if (isMissing(found, group)) return updateChildren(main, renderMissing(group?.name ?? 'Group', found));
    const on = { id: group.id, project: group.project, name: `group/${group.name}`, flags: projectFlag(session, group.project) };
    const button = (action, more) => actionButton(session, action, { ...on, ...more });
    const command = (...words) => renderCommand(...words, ...on.flags);
    document.title = `${group.name} · Cairn`;
    updateChildren(main,
      h('div', { class: 'heading' }, h('h1', {}, group.name), h('span', {}, renderStatus(group)), command('group', 'show', group.name)),
      h('div', { class: 'actions' }, button(actions.snapshot), button(actions.edit, { description: group.description, failover: group.failover }), button(actions.promote), button(actions.delete)),
      h('div', { class: 'problems' }, answers.map(renderError)),
      h('section', {}, renderHeading('Members', button(actions.add)), group.members
        ? renderTable('Members', ['Name', 'State', 'Actions'], group.members.map(member => [
          resourceLink(member.name, member.share), renderStatus(member), button(actions.remove, { member: member.name, share: member.share })]))
        : h('p', { class: 'empty' }, 'No members yet.')),
      h('section', {}, renderHeading('Snapshots', command('group', 'snapshot', 'list', group.name)), renderSnapshots([...snapshots.rows.values()], button)),
      h('section', {}, renderHeading('Schedule', !schedules.rows.size && button(scheduleActions.snapshots), command('schedule', 'list', on.name)),
        renderSchedules(session, [...schedules.rows.values()].map(snapshotRow))),
      renderFacts([
        ['Project', group.project], ['Description', group.description], ['After a failover, members continue from', failoverPoints[group.failover]],
        ['Zone', group.zone], ['Created', formatTime(group.createdAt)],
      ]));
  },
};

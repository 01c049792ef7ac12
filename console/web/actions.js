// The actions on shares, volumes, their replicas and snapshots.

import { callAPI, defineActions, hasRole } from './act.js';
import { describeNewShare, proposeType } from './capacity.js';
import { bareName, flag, kindName, listedProject, projectFlag, renderCopyable, shareArg } from './command.js';
import { loginOf, renderConnection } from './connect.js';
import { h } from './dom.js';
import { nameField, networkField, projectField, sizeFields, sizeInBytes, units } from './fields.js';
import { formatSize } from './format.js';
import { lockAction } from './locks.js';
import { callOrThrow, protocolOptions, typeOptions } from './lookup.js';

// The tasks that can be cancelled; see docs/tasks.md.
export const cancellableTasks = [
  'create', 'clone', 'manage', 'extend', 'shrink', 'revert', 'snapshot', 'group-snapshot', 'promote', 'move', 'retype',
  'backup', 'restore', 'import', 'export', 'scrub', 'rebalance', 'add-replica',
];

// renderPlacement shows the result of `cairn placement explain`, best pool first.
async function renderPlacement(_, values) {
  const { answer } = await callAPI('ClusterService/ExplainPlacement', { size: sizeInBytes(values), protocol: values.protocol, type: values.type });
  return answer && h('table', {}, h('caption', { class: 'unseen' }, 'Pools'),
    h('thead', {}, h('tr', {}, ['Pool', 'Fits', 'Score', 'Why'].map(name => h('th', { scope: 'col' }, name)))),
    h('tbody', {}, (answer.verdicts ?? []).slice(0, 20).map(one => h('tr', {},
      h('th', { scope: 'row' }, one.pool), h('td', {}, one.accepted ? 'yes' : 'no'), h('td', { class: 'number' }, one.accepted ? (one.score ?? 0).toFixed(2) : ''),
      h('td', {}, one.reason || one.note || (one.pool === answer.chosen ? 'best pool' : ''))))));
}

const renderPassword = (login, password) => [h('p', {}, `The password of ${login}. It is shown only once:`), renderCopyable(password, 'the password')];

export const actions = defineActions('share', {
  create: {
    minRole: 'member', label: 'Create', call: 'ShareService/CreateShare',
    title: on => `Create a ${on.noun}`,
    async fields(on, session) {
      const [list, types, protocols, project, network] = await Promise.all([
        callOrThrow('TypeService/ListTypes', { includeBuiltIn: true }), typeOptions(on.noun), protocolOptions(on.noun), projectField(session), on.noun === 'share' && networkField(listedProject(session))]);
      return [
        nameField('Name'), ...sizeFields(10 * units.GiB),
        { name: 'protocol', label: 'Protocol', options: [['', 'the default of the type'], ...protocols], hint: on.noun === 'share' ? 'synchronous types, such as mirrored-share, need nfs or smb' : undefined },
        { name: 'type', label: 'Type', options: types, suggest: values => proposeType(list, on.noun, { project: session.project || 'default', ...values }) },
        { name: 'replicas', label: 'Replicas', type: 'number', min: 1, max: 9, hint: 'empty: as many as the type specifies' },
        project,
        network,
      ];
    },
    request: (on, { name, amount, unit, protocol, type, replicas, project, network }) => ({
      name, size: sizeInBytes({ amount, unit }), protocol, type, replicas: Number(replicas), project, network, format: on.noun === 'volume' ? 'block' : '',
    }),
    cliArgs: (on, { name, amount, unit, protocol, type, replicas, project, network }, session) => [
      on.noun, 'create', name || 'NAME', '--size', `${amount}${unit}`, ...flag('--proto', protocol), ...flag('--type', type), ...flag('--replicas', replicas),
      ...flag('--network', network), ...projectFlag(session, project)],
    describe: describeNewShare,
    preview: renderPlacement,
  },
  clone: {
    minRole: 'member', label: 'Clone', call: 'ShareService/CreateShare',
    title: on => (on.snapshot ? `Clone snapshot ${on.snapshot} of ${on.name}` : `Clone ${on.name}`),
    fields: () => [nameField('Name of the clone')],
    request: (on, { name }) => ({ name, project: on.project, format: kindName(on) === 'volume' ? 'block' : '', ...(on.snapshot ? { sourceSnapshot: on.snapshotID } : { sourceShare: on.id }) }),
    cliArgs: (on, { name }) => [kindName(on), 'create', name || 'NAME', ...(on.snapshot ? ['--from-snapshot', `${bareName(on)}/${on.snapshot}`] : ['--from', bareName(on)]), ...on.flags],
  },
  extend: {
    minRole: 'member', label: 'Extend', call: 'ShareService/ResizeShare',
    title: on => `Extend ${on.name}`,
    fields: on => sizeFields(Number(on.size), { label: 'New size', hint: `now: ${formatSize(on.size)}`, autofocus: true }),
    request: (on, values) => ({ share: on.id, size: sizeInBytes(values) }),
    cliArgs: (on, { amount, unit }) => [kindName(on), 'extend', bareName(on), `${amount}${unit}`, ...on.flags],
  },
  retype: {
    minRole: 'member', label: 'Change the type', call: 'ShareService/RetypeShare', warnsFirst: true,
    title: on => `Change the type of ${on.name}`,
    about: 'If its pool cannot provide the new type, the data moves to one that can.',
    fields: async on => [{ name: 'type', label: 'Type', value: on.type, options: await typeOptions(kindName(on)), autofocus: true }],
    request: (on, { type }) => ({ share: on.id, type }),
    cliArgs: (on, { type }) => [kindName(on), 'set', bareName(on), '--type', type, ...on.flags],
    preview: answer => answer.pool && h('p', {}, `It would move to ${answer.pool}: ${answer.why}.`),
  },
  delete: {
    minRole: 'member', label: 'Delete', call: 'ShareService/DeleteShare',
    title: on => `Delete ${on.name}`,
    about: 'You can restore it from the recycle bin for a time, unless its type has no recycle bin or its pool needs the space.',
    fields: () => [{ name: 'snapshots', type: 'checkbox', label: 'Delete the snapshots too' }],
    risk: on => `Clients will lose access to ${on.name}, and the data will be deleted`,
    request: (on, { snapshots }) => ({ share: on.id, snapshots }),
    cliArgs: (on, { snapshots }) => [kindName(on), 'delete', bareName(on), ...flag('--snapshots', snapshots), ...on.flags],
  },
  deleteUnplaced: {
    minRole: 'member', label: 'Delete', call: 'ShareService/DeleteShare',
    title: on => `Delete ${on.name}`,
    about: 'It is only the record of a request that no pool could accept, and has no data.',
    request: on => ({ share: on.id }),
    cliArgs: on => [kindName(on), 'delete', on.id, ...on.flags],
  },
  // A name in the recycle bin may be in use again, so these two commands give the ID.
  restore: {
    minRole: 'member', label: 'Restore', call: 'ShareService/RestoreShare',
    title: on => `Restore ${on.name}`,
    fields: () => [nameField('New name', { required: false, hint: 'empty: its former name' })],
    request: (on, { name }) => ({ share: on.id, name }),
    cliArgs: (on, { name }) => [kindName(on), 'restore', on.id, ...flag('--as', name), ...on.flags],
  },
  erase: {
    minRole: 'member', label: 'Erase', call: 'ShareService/DeleteShare',
    title: on => `Erase ${on.name}`,
    risk: on => `The data and the snapshots of ${on.name} will be erased, and cannot be restored`,
    request: on => ({ share: on.id, now: true, snapshots: true }),
    cliArgs: on => [kindName(on), 'delete', on.id, '--now', '--snapshots', ...on.flags],
  },
  attach: {
    minRole: 'member', label: 'Attach', call: 'VolumeService/AttachVolume',
    title: on => `Attach ${on.name} to a host`,
    fields: on => [
      nameField('Host', { name: 'host' }),
      ['iscsi', 'iser'].includes(on.protocol) && { name: 'initiator', label: 'Initiator', required: true, hint: 'from /etc/iscsi/initiatorname.iscsi on the host' },
      on.protocol === 'nvme' && { name: 'initiator', label: 'NQN', required: true, hint: 'from /etc/nvme/hostnqn on the host' },
      on.protocol === 'fc' && { name: 'initiator', label: 'Ports', required: true, hint: 'from /sys/class/fc_host/*/port_name on the host, with commas' },
      { name: 'readOnly', type: 'checkbox', label: 'Read-only' },
    ],
    request: (on, { host, initiator, readOnly }) => ({ volume: on.id, host, initiator, level: readOnly ? 'ro' : 'rw' }),
    cliArgs: (on, { host, initiator, readOnly }) => ['volume', 'attach', bareName(on), '--host', host || 'HOST', ...flag('--initiator', initiator), ...flag('--read-only', readOnly), ...on.flags],
    after: ({ attachment: { host, urls = [] } }) => urls.length > 0 && (urls[0].startsWith('nvme')
      ? [h('p', {}, `To get the commands that connect ${host}, with its keys, repeat this request on the command line.`)]
      : [h('p', {}, `${host} connects to this URL. It contains a secret:`), ...urls.map(url => renderCopyable(url, 'the URL'))]),
  },
  detach: {
    minRole: 'member', label: 'Detach', call: 'VolumeService/DetachVolume',
    title: on => `Detach ${on.name} from ${on.host}`,
    risk: on => `${on.host} will lose access, and any writes that it has not flushed`,
    request: on => ({ volume: on.id, host: on.host }),
    cliArgs: on => ['volume', 'detach', bareName(on), '--host', on.host, ...on.flags],
  },
  addReplica: {
    minRole: 'member', label: 'Add', call: 'ReplicaService/AddReplica',
    title: on => `Add a replica of ${on.name}`,
    about: 'The type must have replication.',
    fields: (on, session) => [
      { name: 'zone', label: 'Zone', hint: 'empty: any', autofocus: true },
      hasRole(session, 'operator', on.project) && { name: 'pool', label: 'Pool', hint: 'NODE or NODE/POOL; empty: the cluster chooses' },
    ],
    request: (on, { zone, pool }) => ({ share: on.id, zone, pool }),
    cliArgs: (on, { zone, pool }) => ['replica', 'add', shareArg(on), ...flag('--zone', zone), ...flag('--pool', pool), ...on.flags],
  },
  removeReplica: {
    minRole: 'member', label: 'Remove', call: 'ReplicaService/RemoveReplica', warnsFirst: true,
    title: on => `Remove the replica of ${on.name} on ${on.node}`,
    risk: on => `${on.node} will delete its replica of ${on.name}`,
    fields: () => [{ name: 'force', type: 'checkbox', label: 'Even if its node is down, or it has writes that no other replica has' }],
    request: (on, { force }) => ({ share: on.id, replica: on.replica, force }),
    cliArgs: (on, { force }) => ['replica', 'remove', shareArg(on), on.node, ...flag('--force', force), ...on.flags],
  },
  cancel: {
    minRole: 'member', label: 'Cancel task', call: 'TaskService/CancelTask',
    title: on => `Cancel task: ${on.kind} of ${on.name}`,
    request: on => ({ id: on.task }),
    cliArgs: on => ['task', 'cancel', on.task, ...on.flags],
  },
  lockSnapshot: lockAction('SnapshotService/LockSnapshot', on => ['snapshot', 'lock', shareArg(on)]),
  deleteSnapshot: {
    minRole: 'member', label: 'Delete', call: 'SnapshotService/DeleteSnapshot',
    title: on => `Delete snapshot ${on.snapshot} of ${on.name}`,
    risk: on => (on.diverged ? 'The snapshot has writes that no replica received. They will be lost' : 'A deleted snapshot cannot be restored'),
    request: on => ({ snapshot: on.snapshotID }),
    cliArgs: on => ['snapshot', 'delete', shareArg(on), on.snapshot, ...on.flags],
  },
  scrub: {
    minRole: 'member', label: 'Scrub', call: 'VolumeService/ScrubVolume',
    title: on => `Scrub ${on.name}`,
    about: 'The cluster compares the replicas and repairs the blocks that differ.',
    request: on => ({ volume: on.id }),
    cliArgs: on => [kindName(on), 'scrub', bareName(on), ...on.flags],
  },
  snapshot: {
    minRole: 'member', label: 'Take a snapshot', call: 'SnapshotService/CreateSnapshot',
    title: on => `Take a snapshot of ${on.name}`,
    fields: () => [nameField('Name')],
    request: (on, { name }) => ({ share: on.id, name }),
    cliArgs: (on, { name }) => ['snapshot', 'create', shareArg(on), name || 'NAME', ...on.flags],
  },
  revert: {
    minRole: 'member', label: 'Revert', call: 'ShareService/RevertShare',
    title: on => `Revert ${on.name} to ${on.snapshot}`,
    about: 'Clients have no access during the revert, and NFS clients may have to mount again. Newer snapshots are retained. If a ZFS pool would have to delete them, use the command below.',
    risk: on => `${on.name} will lose all changes since snapshot ${on.snapshot}`,
    request: on => ({ share: on.id, snapshot: on.snapshot }),
    cliArgs: on => [kindName(on), 'revert', bareName(on), on.snapshot, ...on.flags],
  },
  promote: {
    minRole: 'operator', label: 'Promote', call: 'ReplicaService/PromoteShare',
    title: on => `Promote the replica of ${on.name} on ${on.node}`,
    about: 'Nothing is lost. Clients cannot write for about a second. A dry run shows whether they must mount again.',
    request: on => ({ share: on.id, replica: on.node }),
    cliArgs: on => ['share', 'promote', shareArg(on), '--to', on.node, ...on.flags],
  },
  move: {
    minRole: 'operator', label: 'Move', call: 'ShareService/MoveShare',
    title: on => `Move ${on.name} to another pool`,
    about: 'Clients keep working. When the new replica is complete it takes over, which pauses them for about a second. A dry run shows whether they must mount again.',
    fields: () => [
      { name: 'pool', label: 'To', hint: 'NODE or NODE/POOL; empty: the cluster chooses', autofocus: true },
      { name: 'hold', type: 'checkbox', label: 'Wait for a manual cutover' },
    ],
    request: (on, { pool, hold }) => ({ share: on.id, pool, hold }),
    cliArgs: (on, { pool, hold }) => [kindName(on), 'move', bareName(on), ...flag('--to', pool), ...(hold ? ['--cut-over', 'manual'] : []), ...on.flags],
    preview: answer => h('p', {}, `It would go to ${answer.pool}${answer.why ? `: ${answer.why}` : ''}.`),
  },
  cutOver: {
    minRole: 'operator', label: 'Cut over', call: 'ShareService/CutOverShare',
    title: on => `Cut over ${on.name} to its new replica`,
    request: on => ({ share: on.id }),
    cliArgs: on => [kindName(on), 'move', bareName(on), '--cut-over', ...on.flags],
    preview: answer => Number(answer.pauseMs ?? 0) > 0 && h('p', {}, `Clients would wait for about ${Math.max(1, Math.round(answer.pauseMs / 1000))} s.`),
  },
  allow: {
    minRole: 'member', label: 'Allow', call: 'AccessService/AllowAccess',
    title: on => `Allow access to ${on.name}`,
    fields: () => [
      { name: 'kind', label: 'Kind', options: [['ip', 'address or network'], ['user', 'user with a password'], ['cert', 'certificate'], ['group', 'group of users (SMB)'], ['domain', 'user or group of a domain']] },
      { name: 'who', label: 'Who', required: true, autofocus: true, hint: 'such as 10.1.0.0/16, or a name' },
      { name: 'level', label: 'Access', options: [['rw', 'read and write'], ['ro', 'read'], ['admin', 'administer the files (SMB)'], ['home', 'home folder (SMB)']] },
    ],
    request: (on, { kind, who, level }) => ({ target: { share: on.id }, kind, who, level }),
    cliArgs: (on, { kind, who, level }) => ['access', 'allow', bareName(on), kind, who || 'WHO', level, ...on.flags],
    after: ({ rule, password }, on) => rule.kind === 'user' && [
      password ? renderPassword(loginOf(rule), password.password)
        : h('p', {}, rule.account ? `${loginOf(rule)} logs in with the password of the user ${rule.account}.` : `${loginOf(rule)} keeps its password.`),
      on.locations && renderConnection({ ...on, name: bareName(on) }, [rule])].flat(),
  },
  setPassword: {
    minRole: 'member', label: 'Set the password', call: 'AccessService/ResetPassword',
    title: on => `Set the password of ${on.who} for ${on.name}`,
    about: 'The old password stops working. Over SMB, the password applies to all shares of the project, and the user’s sessions are closed.',
    fields: () => [{ name: 'password', type: 'password', label: 'New password', autocomplete: 'new-password', minlength: 12, hint: 'empty: the cluster generates one', autofocus: true }],
    request: (on, { password }) => ({ target: { share: on.id }, user: on.who, password }),
    cliArgs: (on, { password }) => ['access', 'reset-password', bareName(on), on.who, ...flag('--password', Boolean(password)), ...on.flags],
    after: ({ password }, _, values) => password.password !== values.password && renderPassword(password.who, password.password),
  },
  deny: {
    minRole: 'member', label: 'Deny', call: 'AccessService/DenyAccess',
    title: on => `Deny ${on.kind} ${on.who} access to ${on.name}`,
    request: on => ({ target: { share: on.id }, rule: on.rule }),
    cliArgs: on => ['access', 'deny', bareName(on), on.kind, on.who, ...on.flags],
  },
});

// The actions that add, freeze, replace, retire and remove pools.

import { actionButton, defineActions } from './act.js';
import { flag } from './command.js';
import { h } from './dom.js';
import { asOptions, nameField, sizeInBytes } from './fields.js';
import { pluralize } from './format.js';
import { callOrThrow, nodeOptions } from './lookup.js';
import { renderRetirement } from './nodeactions.js';
import { renderLines } from './parts.js';

const poolFields = async () => [{ name: 'node', label: 'Node', options: await nodeOptions() }, nameField('Name')];

const poolArgs = ({ node, name, location }) => ['pool', 'add', `${node}/${name || 'NAME'}`, location || 'LOCATION'];

/**
 * renderReplacement shows what happens to the replicas that were on a lost disk.
 * @param {{lostShares?: string[], recoverableShares?: string[], takenOver?: string[], lostSnapshots?: string[], refetched?: string}} answer
 */
const renderReplacement = ({ lostShares = [], recoverableShares = [], takenOver, lostSnapshots, refetched = '0' }) => [
  renderLines('fault', 'Lost, because there is no other replica:', lostShares.filter(name => !recoverableShares.includes(name))),
  renderLines('fault', 'Unavailable until one of their other replicas is back:', recoverableShares),
  renderLines('fault', 'Lost snapshots, which only this disk had:', lostSnapshots),
  renderLines('notice', 'These continue from another replica, without the newest writes unless it is a mirror:', takenOver),
  h('p', {}, `Copied again from other nodes: ${pluralize(refetched, 'standby', 'standbys')}.`),
];

export const actions = defineActions('pool', {
  add: {
    minRole: 'admin', label: 'Add', call: 'PoolService/AddPool',
    title: () => 'Add a pool',
    about: 'The pool uses empty storage on the node. Nothing is formatted.',
    fields: async () => [
      ...await poolFields(),
      { name: 'driver', label: 'Driver', options: asOptions(['dir', 'btrfs', 'zfs', 'lvm']) },
      { name: 'location', label: 'Location', required: true, hint: 'a directory for dir and btrfs, a dataset for zfs, GROUP or GROUP/THIN-POOL for lvm' },
      { name: 'amount', label: 'Maximum size, in GiB', type: 'number', min: 1, hint: 'only for dir and btrfs; empty: the whole file system' },
      { name: 'filesystem', label: 'File system', options: [['', 'none'], ...asOptions(['xfs', 'ext4'])], hint: 'only for an LVM thin pool that holds shares instead of volumes' },
    ],
    request: (_, { node, name, amount, ...storage }) => ({ pool: `${node}/${name}`, maxSize: sizeInBytes({ amount, unit: 'GiB' }), ...storage }),
    cliArgs: (_, values) => [...poolArgs(values), '--driver', values.driver, ...flag('--max-size', values.amount && `${values.amount}GiB`), ...flag('--filesystem', values.filesystem)],
  },
  format: {
    minRole: 'admin', label: 'Format a disk', call: 'PoolService/AddPool',
    title: () => 'Format a disk as a new pool',
    about: 'The node creates a file system on a blank disk. It rejects a disk that has a signature or partitions, or that is in use.',
    fields: async () => [
      ...await poolFields(),
      { name: 'device', label: 'Disk', required: true, hint: 'such as /dev/nvme1n1' },
      { name: 'location', label: 'Mount point', required: true, hint: 'such as /srv/fast' },
      { name: 'filesystem', label: 'File system', options: [['', 'btrfs'], ...asOptions(['xfs', 'ext4'])] },
    ],
    risk: () => 'The disk will be formatted',
    request: (_, { node, name, device, location, filesystem }) => ({ pool: `${node}/${name}`, device, location, filesystem, format: true }),
    cliArgs: (_, values) => [...poolArgs(values), '--device', values.device || 'DEVICE', '--format', ...flag('--filesystem', values.filesystem)],
  },
  freeze: {
    minRole: 'operator', label: 'Freeze', call: 'PoolService/FreezePool',
    title: on => `Freeze pool ${on.pool}`,
    about: 'The pool gets no new replicas. Its shares and volumes keep working.',
    request: on => ({ pool: on.pool }),
    cliArgs: on => ['pool', 'freeze', on.pool],
  },
  thaw: {
    minRole: 'operator', label: 'Thaw', call: 'PoolService/FreezePool',
    title: on => `Thaw pool ${on.pool}`,
    about: 'The pool gets new replicas again. This also ends a retirement.',
    request: on => ({ pool: on.pool, thaw: true }),
    cliArgs: on => ['pool', 'thaw', on.pool],
  },
  replace: {
    minRole: 'admin', label: 'Replace the disk', call: 'PoolService/ReplacePool',
    title: on => `Replace the disk of pool ${on.pool}`,
    about: 'The new, empty disk must be where the old one was. A disk that is only missing needs no replacement: the pool is used again when it is back.',
    prepare: async on => renderReplacement(await callOrThrow('PoolService/ReplacePool', { pool: on.pool, mutation: { dryRun: true } })),
    risk: () => 'The replicas on the old disk will be discarded',
    request: on => ({ pool: on.pool }),
    cliArgs: on => ['pool', 'replace', on.pool],
    after: answer => [h('p', {}, 'The pool has a new disk.'), renderReplacement(answer)],
  },
  retire: {
    minRole: 'operator', label: 'Retire', call: 'PoolService/FreezePool', warnsFirst: true,
    title: on => `Retire pool ${on.pool}`,
    about: 'All replicas move to other pools, without a loss of redundancy. When the pool is empty, remove it here, or from the configuration file if its node has it there.',
    request: on => ({ pool: on.pool, retire: true }),
    cliArgs: on => ['pool', 'retire', on.pool],
    preview: renderRetirement,
  },
  remove: {
    minRole: 'admin', label: 'Remove', call: 'PoolService/RemovePool',
    title: on => `Remove pool ${on.pool}`,
    about: 'The pool must be empty. No data is deleted, and nothing is unmounted.',
    request: on => ({ pool: on.pool }),
    cliArgs: on => ['pool', 'remove', on.pool],
  },
});

/**
 * @param {import('./login.js').Session} session
 * @param {{name: string, frozen?: boolean, retiring?: boolean, added?: boolean, fault?: object}} pool
 */
export const renderPoolButtons = (session, { name, frozen, retiring, added, fault }) => [
  fault && actions.replace, frozen ? actions.thaw : actions.freeze, !retiring && actions.retire, added && actions.remove,
].map(action => action && actionButton(session, action, { pool: name }));

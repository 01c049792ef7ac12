// The actions that add pools to running nodes, and remove them.

import { defineActions } from './act.js';
import { flag } from './command.js';
import { asOptions, nameField, sizeInBytes } from './fields.js';
import { nodeOptions } from './lookup.js';

const poolFields = async () => [{ name: 'node', label: 'Node', options: await nodeOptions() }, nameField('Name')];

const poolArgs = ({ node, name, location }) => ['pool', 'add', `${node}/${name || 'NAME'}`, location || 'LOCATION'];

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
  remove: {
    minRole: 'admin', label: 'Remove', call: 'PoolService/RemovePool',
    title: on => `Remove pool ${on.pool}`,
    about: 'The pool must be empty. No data is deleted, and nothing is unmounted.',
    request: on => ({ pool: on.pool }),
    cliArgs: on => ['pool', 'remove', on.pool],
  },
});

// The backups in all repositories, and the actions that create, restore and delete them.

import { actionButton, defineActions } from './act.js';
import { backupLink } from './backupfiles.js';
import { bareName, flag, kindName, projectFlag, renderCommand, shareArg } from './command.js';
import { h } from './dom.js';
import { nameField, networkField } from './fields.js';
import { formatError, formatSize, formatTime } from './format.js';
import { actionsColumn, asRows, createListPage, projectColumn } from './listpage.js';
import { protocolOptions, repositoryOptions, typeOptions } from './lookup.js';
import { renderError, renderTable, withKind } from './parts.js';

const MAX_BACKUPS = 10; // on the page of a share or volume

const renderStarted = () => h('p', {}, 'The task has started. ', h('a', { href: '#/tasks' }, 'Tasks'), ' shows its progress.');

/**
 * @param {{ share: { name: string }, safetySnapshot?: string }} answer
 * @param {{ flags: string[] }} on
 */
const renderUndo = ({ share, safetySnapshot }, on) => safetySnapshot && [
  h('p', {}, `Snapshot ${safetySnapshot} keeps the earlier data until you delete it. To undo the restore, also a failed or cancelled one, revert to it on the volume's page, or run:`),
  h('p', {}, renderCommand('volume', 'revert', share.name, safetySnapshot, ...on.flags)),
];

/** @param {{ damaged?: boolean, omitted?: string, verifiedAt?: string }} backup */
function renderVerification({ damaged, omitted, verifiedAt }) {
  if (damaged) return h('span', { class: 'fault' }, 'damaged');
  if (omitted) return h('span', { class: 'fault', title: omitted }, 'incomplete');
  return verifiedAt ? h('time', { datetime: verifiedAt }, formatTime(verifiedAt)) : 'not yet';
}

const backupArgs = on => [on.repository, `${shareArg(on)}@${on.backup}`];

export const actions = defineActions('backup', {
  create: {
    minRole: 'member', label: 'Back up', call: 'BackupService/CreateBackup',
    title: on => `Back up ${on.name}`,
    fields: async () => [{ name: 'repository', label: 'Repository', options: await repositoryOptions(), autofocus: true }],
    request: (on, { repository }) => ({ share: on.id, repository, noWait: true }),
    cliArgs: (on, { repository }) => ['backup', 'create', shareArg(on), '--to', repository, ...on.flags],
    after: renderStarted,
  },
  restore: {
    minRole: 'member', label: 'Restore', call: 'BackupService/RestoreBackup',
    title: on => `Restore backup ${on.backup} of ${on.name}`,
    about: 'The backup becomes a new share or volume, without schedules, snapshots, attachments or access rules. Nothing is overwritten.',
    warnsFirst: true,
    fields: async on => [
      nameField('New name', { value: `${bareName(on)}-restored` }),
      { name: 'type', label: 'Type', options: [['', 'as in the backup'], ...await typeOptions(kindName(on))] },
      { name: 'protocol', label: 'Protocol', options: [['', 'as in the backup'], ...await protocolOptions(kindName(on))] },
      kindName(on) === 'share' && await networkField(on.project),
    ],
    request: (on, { name, type, protocol, network }) => ({ repository: on.repository, id: on.backup, project: on.project, name, type, protocol, attributes: { network }, noWait: true }),
    cliArgs: (on, { name, type, protocol, network }) => [
      'backup', 'restore', ...backupArgs(on), '--as', name || 'NAME', ...flag('--type', type), ...flag('--proto', protocol), ...flag('--network', network), ...on.flags],
    after: renderStarted,
  },
  restoreInPlace: {
    minRole: 'member', label: 'Restore in place', call: 'BackupService/RestoreBackup',
    title: on => `Restore in place backup ${on.backup} of ${on.name}`,
    about: 'The volume must be detached. It returns to the backup, and keeps its ID, schedules and everything else. '
      + 'The restore reads the whole backup, which takes hours for terabytes, and a safety snapshot needs space for the data that is replaced.',
    warnsFirst: true,
    fields: on => [nameField('Volume to overwrite', { value: on.currentName ?? bareName(on) })],
    risk: () => 'The data of the volume will be overwritten, after a safety snapshot',
    request: (on, { name }) => ({ repository: on.repository, id: on.backup, project: on.project, inPlace: `volume/${name}`, noWait: true }),
    cliArgs: (on, { name }) => ['backup', 'restore', ...backupArgs(on), '--in-place', ...flag('--as', name !== bareName(on) && (name || 'NAME')), ...on.flags],
    after: (answer, on) => [renderStarted(), renderUndo(answer, on)],
  },
  delete: {
    minRole: 'member', label: 'Delete', call: 'BackupService/DeleteBackup',
    title: on => `Delete backup ${on.backup} of ${on.name}`,
    risk: () => 'A deleted backup cannot be restored',
    request: on => ({ repository: on.repository, id: on.backup }),
    cliArgs: on => ['backup', 'delete', ...backupArgs(on), ...on.flags],
  },
});

/** @param {{empty?: boolean, bytes?: string}} backup only those of files record their amount */
const formatData = ({ empty, bytes }) => (empty ? 'empty' : bytes ? formatSize(bytes) : '');

const renderCreated = backup => h('time', { datetime: backup.createdAt }, formatTime(backup.createdAt));

// currentName is the name of the backup's volume, if the page knows it. Another volume may have taken its old name.
const renderButtons = (session, backup, currentName = undefined) => [actions.restore, backup.share.startsWith('volume/') && actions.restoreInPlace, actions.delete].filter(Boolean).map(action => actionButton(session, action, {
  name: withKind(backup.share), currentName, backup: backup.id, repository: backup.repository, project: backup.project, flags: projectFlag(session, backup.project),
}));

const renderWarnings = list => (list?.warnings ?? []).map(warning => h('p', list.unreadableRepositories ? { class: 'fault', role: 'alert' } : { class: 'notice' }, formatError(warning)));

/** @param {string} project */
export const backupsLookup = project => ({ call: 'BackupService/ListBackups', request: { project }, repeatOn: 'backup.' });

/**
 * renderBackupsOf shows the newest backups of one share or volume.
 * @param {import('./login.js').Session} session
 * @param {{id: string, name: string}} share
 * @param {{value: any, error: ?{message: string}}} answer the response to backupsLookup
 */
export function renderBackupsOf(session, share, answer) {
  if (!answer.value) return renderError(answer) || h('p', { class: 'empty' }, 'Loading …');
  const newest = (answer.value.backups ?? []).filter(backup => backup.shareId === share.id).reverse(), warnings = renderWarnings(answer.value);
  return [
    renderError(answer), warnings,
    newest.length > 0 ? renderTable('Backups', ['Created', 'Repository', 'ID', 'Data', 'Verified', 'Actions'], newest.slice(0, MAX_BACKUPS).map(backup => [
      renderCreated(backup), backup.repository, backupLink(session, backup), formatData(backup), renderVerification(backup), renderButtons(session, backup, share.name)]))
      : !warnings.length && h('p', { class: 'empty' }, 'No backups yet.'),
    newest.length > MAX_BACKUPS && h('p', { class: 'small' }, h('a', { href: '#/backups' }, `and ${newest.length - MAX_BACKUPS} older ones`)),
  ];
}

export const list = createListPage({
  name: 'Backups', noun: 'backup', words: ['backup', 'list'], empty: 'There is no backup that you can see.', descending: true,
  calls: () => [],
  lookup: backupsLookup,
  source: ([{ value }]) => asRows(value?.backups ?? [], Boolean(value)),
  notices: ([{ value }]) => renderWarnings(value),
  columns: session => [
    { name: 'Created', value: row => row.createdAt, cell: renderCreated },
    { name: 'Of', value: row => withKind(row.share) },
    projectColumn(session),
    { name: 'Repository', value: row => row.repository },
    { name: 'ID', value: row => row.id, cell: row => backupLink(session, row) },
    { name: 'Origin', value: row => (row.scheduled ? 'schedule' : 'manual') },
    { name: 'Size', value: row => Number(row.size ?? 0), cell: row => formatSize(row.size), number: true },
    { name: 'Data', value: row => (row.empty ? 0 : Number(row.bytes ?? -1)), cell: formatData, number: true },
    { name: 'Verified', value: row => (row.damaged ? 'damaged' : row.verifiedAt ?? ''), cell: renderVerification },
    actionsColumn(row => renderButtons(session, row)),
  ],
});

// Schedules of snapshots and of backups: their page, their actions, and their section on the page of
// a share or group.

import { actionButton, defineActions, hasRole } from './act.js';
import { bareName, flag, kindName, projectFlag, shareArg } from './command.js';
import { h } from './dom.js';
import { formatError, formatTime } from './format.js';
import { renderConditions } from './health.js';
import { actionsColumn, asRows, createListPage, projectColumn } from './listpage.js';
import { formatLock, lockField, lockSeconds } from './locks.js';
import { repositoryOptions } from './lookup.js';
import { qualifiedName, renderTable, resourceLink, statusMark, withKind } from './parts.js';

const overdueAfter = 60_000; // milliseconds

const scheduleFields = (on, when, keep) => [
  { name: 'when', label: 'When', value: on.when ?? when, required: true, autofocus: true, hint: 'an interval such as 15m, 1h, 1d or 1w, or a cron expression such as 30 2 * * *. Times are in UTC, unless it starts with a zone: CRON_TZ=Europe/Berlin' },
  { name: 'keep', label: 'Keep', value: on.keep ?? keep, hint: 'a number, or a rule such as 24x1h,14x1d: the newest of each of the last 24 hours and 14 days' },
];

const targetOf = on => ({ target: ['share', 'volume'].includes(kindName(on)) ? on.id : on.name, project: on.project });

/** @type {import('./act.js').Action} */
const snapshots = {
  minRole: 'member', label: 'Schedule snapshots', call: 'SnapshotService/SetSchedule',
  title: on => `Schedule snapshots of ${on.name}`,
  about: 'The schedule deletes only snapshots that it took. When: never exempts a share from the schedule of its type.',
  fields: on => [...scheduleFields(on, '1h', '24x1h,14x1d'), lockField('Lock each snapshot for', { value: on.lock ?? '' })],
  request: (on, { when, keep, lock }) => ({ ...targetOf(on), when, ...(when === 'never' ? {} : { keep, lockSeconds: lockSeconds(lock) }) }),
  cliArgs: (on, { when, keep, lock }) => ['schedule', 'set', shareArg(on), when, ...(when === 'never' ? [] : ['--keep', keep || 'RULE', ...flag('--lock', lock)]), ...on.flags],
};

const backupFields = async on => [...scheduleFields(on, '1d', '14x1d,8x1w'), { name: 'repository', label: 'Repository', value: on.repository, options: await repositoryOptions() }];

const backupSchedule = ({ when, keep, repository }) => (when === 'never' ? { when } : { when, keep, repository });

/** @type {import('./act.js').Action} */
const backups = {
  minRole: 'operator', label: 'Schedule backups', call: 'BackupService/PlanBackups',
  title: on => `Schedule backups of ${on.name}`,
  about: 'The schedule deletes only backups that it created. It overrides those of the project and the type, and so does When: never.',
  fields: backupFields,
  request: (on, values) => ({ share: on.id, ...backupSchedule(values) }),
  cliArgs: (on, { when, keep, repository }) => ['backup', 'schedule', shareArg(on), when, ...(when === 'never' ? [] : ['--keep', keep || 'RULE', '--to', repository]), ...on.flags],
};

/**
 * defineInheritedBackups returns the actions for the backup schedule of a type or project.
 * @param {'type' | 'project'} kind
 * @param {string} call
 * @param {string} precedence which schedules override it
 */
const defineInheritedBackups = (kind, call, precedence) => defineActions(`${kind}Backups`, {
  set: {
    minRole: 'admin', label: 'Schedule', call,
    title: on => `Schedule backups of ${on.name}`,
    about: `The schedule applies to existing and new shares and volumes. ${precedence}`,
    fields: backupFields,
    request: (on, values) => ({ [kind]: bareName(on), backupSchedule: backupSchedule(values) }),
    cliArgs: (on, { when, keep, repository }) => [
      kind, 'set', bareName(on), '--backup-schedule', when || 'WHEN', ...(when === 'never' ? [] : ['--backup-to', repository, '--backup-keep', keep || 'RULE'])],
  },
  remove: {
    minRole: 'admin', label: 'Remove', call,
    title: on => `Remove the backup schedule of ${on.name}`,
    about: 'The backups are retained.',
    request: on => ({ [kind]: bareName(on), backupSchedule: {} }),
    cliArgs: on => [kind, 'set', bareName(on), '--backup-schedule='],
  },
});

export const inheritedBackups = {
  type: defineInheritedBackups('type', 'TypeService/UpdateType', 'That of a share or of its project overrides it.'),
  project: defineInheritedBackups('project', 'ProjectService/UpdateProject', 'It overrides those of types, and so does When: never.'),
};

/**
 * backupsColumn shows the backup schedule of each type or project, with its buttons.
 * @param {import('./login.js').Session} session
 * @param {'type' | 'project'} kind
 * @param {(row: any) => boolean} canChange
 */
export function backupsColumn(session, kind, canChange) {
  const { set, remove } = inheritedBackups[kind];
  const describe = ({ backupSchedule: plan }) => (plan?.repository ? `${describeWhen(plan)} to ${plan.repository}, keep ${plan.keep}` : plan?.when ?? '');
  return {
    name: 'Backups', value: describe,
    cell: row => [row.backupSchedule && h('p', {}, describe(row)), canChange(row) && h('span', { class: 'actions' },
      [set, row.backupSchedule && remove].map(action => action && actionButton(session, action, { name: `${kind}/${row.name}`, ...row.backupSchedule })))],
  };
}

export const actions = defineActions('schedule', {
  snapshots,
  backups,
  editSnapshots: { ...snapshots, label: 'Edit', title: on => `Edit the snapshot schedule of ${on.name}` },
  editBackups: { ...backups, label: 'Edit', title: on => `Edit the backup schedule of ${on.name}` },
  stopSnapshots: {
    minRole: 'member', label: 'Remove', call: 'SnapshotService/SetSchedule',
    title: on => `Remove the snapshot schedule of ${on.name}`,
    about: 'The snapshots are retained.',
    request: targetOf,
    cliArgs: on => ['schedule', 'delete', shareArg(on), ...on.flags],
  },
  stopBackups: {
    minRole: 'operator', label: 'Remove', call: 'BackupService/PlanBackups',
    title: on => `Remove the backup schedule of ${on.name}`,
    about: 'The backups are retained. The schedule of the project or the type applies, if there is one.',
    request: on => ({ share: on.id }),
    cliArgs: on => ['backup', 'schedule', shareArg(on), 'inherit', ...on.flags],
  },
});

// A row describes a schedule of either kind. runs is absent while a backup repository is being read.
export const snapshotRow = ({ target, targetId, project, when, keep, lockSeconds: seconds, type, lastAt, nextAt }) => ({
  kind: 'snapshots', name: target, id: targetId, project, when, keep, lock: formatLock(seconds), type, runs: { lastAt, nextAt },
});

export const backupRow = ({ share, shareId, project, when, keep, repository, inheritedFrom, failure, runs }) => ({
  kind: 'backups', name: withKind(share), id: shareId, project, when, keep, repository, inheritedFrom, failure, runs,
});

// backupPlanOf returns the backup schedule of a share, for users who may not list backup schedules.
export const backupPlanOf = share => share.backupSchedule &&
  { ...share.backupSchedule, share: qualifiedName(share), shareId: share.id, project: share.project, inheritedFrom: share.backupScheduleInheritedFrom };

const describeKind = ({ kind, repository, type, inheritedFrom }) => [
  kind, repository && ` to ${repository}`, type && `, from type ${type}`, inheritedFrom && `, from ${inheritedFrom.replace('/', ' ')}`].filter(Boolean).join('');

// Other times are shown in the browser's zone, so a cron expression names its own.
const describeWhen = ({ when }) => (when.includes(' ') && !when.includes('TZ=') ? `${when} (UTC)` : when);

const renderProblem = (state, message) => message && [' ', statusMark('bad', state), h('p', { class: 'small' }, formatError(message))];

// renderLast shows the last success, or the placeholder if the repository has not been read.
function renderLast({ id, when, runs, failure }, placeholder) {
  if (when === 'never') return '';
  if (!id) return 'see each share'; // the schedule of a type
  return [
    !runs ? placeholder : runs.error ? 'unknown' : runs.lastAt ? formatTime(runs.lastAt) : 'none yet',
    renderProblem('failing', failure) || renderProblem('unreadable', runs?.error),
  ];
}

const describeKeep = ({ keep = '', lock = '' }) => (lock ? `${keep}, locked for ${lock}` : keep);

function renderNext({ runs }) {
  if (!runs?.nextAt) return '';
  return Date.now() - Date.parse(runs.nextAt) > overdueAfter ? statusMark('busy', `due since ${formatTime(runs.nextAt)}`) : formatTime(runs.nextAt);
}

function renderButtons(session, { kind, name, id, project, when, keep, lock, repository, type, inheritedFrom }) {
  if (!id && !hasRole(session, 'admin')) return []; // the schedule of a type
  const on = { name, id, project, when, keep, lock, repository, flags: projectFlag(session, project) };
  return (kind === 'backups' ? [actions.editBackups, !inheritedFrom && actions.stopBackups] : [actions.editSnapshots, !type && actions.stopSnapshots]).map(action => action && actionButton(session, action, on));
}

// renderSchedules shows the schedules of one share or group.
export function renderSchedules(session, rows) {
  if (!rows.length) return h('p', { class: 'empty' }, 'No schedule yet.');
  return renderTable('Schedules', ['Takes', 'When', 'Keep', 'Last success', 'Next run', 'Actions'], rows.map(row => [
    describeKind(row), describeWhen(row), describeKeep(row), renderLast(row, hasRole(session, 'operator') && h('a', { href: '#/schedules' }, 'see Schedules')), renderNext(row), renderButtons(session, row)]));
}

export const schedulesCall = request => ({ call: 'SnapshotService/ListSchedules', request: { ...request, read: { stale: true } }, key: ['project', 'target'] });

// backupPlansCalls returns the call for backup schedules, which only operators may list.
export const backupPlansCalls = session => (hasRole(session, 'operator') ? [{ call: 'BackupService/ListBackupPlans', request: { project: '*', read: { stale: true } } }] : []);

export const list = createListPage({
  name: 'Schedules', noun: 'schedule', words: ['schedule', 'list'], empty: 'There is no schedule yet. Add one on the page of a share, volume or group, or to a type or project.',
  calls: (project, session) => [schedulesCall({ project }), ...backupPlansCalls(session)],
  lookup: (project, session) => hasRole(session, 'operator') &&
    { call: 'BackupService/ListBackupPlans', request: { project, readRepositories: true, read: { stale: true } }, repeatOn: 'backup.' },
  // These failures include those of shares that have the schedule of their type, and so no row.
  notices: (_, { value }) => renderConditions({ conditions: value?.conditions?.filter(({ reason }) => reason === 'schedule_failing') }),
  source([listed, plans, read]) {
    const runs = new Map((read?.value?.plans ?? []).map(plan => [`${plan.shareId} ${plan.repository}`, plan.runs]));
    const planned = (plans?.value?.plans ?? []).map(plan => backupRow({ ...plan, runs: runs.get(`${plan.shareId} ${plan.repository}`) }));
    return asRows([...[...listed.rows.values()].map(snapshotRow), ...planned], listed.whole);
  },
  columns: session => [
    { name: 'For', value: row => row.name, cell: row => resourceLink(row.name, row.id) },
    projectColumn(session),
    { name: 'Takes', value: describeKind },
    { name: 'When', value: describeWhen },
    { name: 'Keep', value: describeKeep },
    { name: 'Last success', value: row => (row.failure ? ' failing' : row.runs?.lastAt ?? ''), cell: row => renderLast(row, 'reading …') },
    { name: 'Next run', value: row => row.runs?.nextAt ?? '', cell: renderNext },
    actionsColumn(row => renderButtons(session, row)),
  ],
});

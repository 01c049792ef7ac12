// The page of one share or volume: its health and space, how to connect to it, its access rules or
// attachments, snapshots, backups, replicas and history.

import { actionButton } from './act.js';
import { actions, cancellableTasks } from './actions.js';
import { renderRateTiles, renderTile } from './activity.js';
import { actions as backupActions, backupsLookup, renderBackupsOf } from './backups.js';
import { renderCharts } from './chart.js';
import { listedProject, renderCommand } from './command.js';
import { loginOf, renderConnection } from './connect.js';
import { h, updateChildren } from './dom.js';
import { snapshotLink } from './files.js';
import { formatTime, formatDuration, formatLatency, percent, formatSize } from './format.js';
import { describeLock } from './locks.js';
import { openFilesLink } from './openfiles.js';
import {
  usageBar, renderError, eventList, faultMark, isMissing, renderDiagnosis, renderFacts, renderFault, renderHeading, renderMissing, renderTable, renderUsage, runningTasks, statusMark, nodeLink,
  shareStatus, shareTarget,
} from './parts.js';
import { actions as scheduleActions, backupPlanOf, backupPlansCalls, backupRow, renderSchedules, schedulesCall, snapshotRow } from './schedules.js';

export const title = ({ kind }) => (kind === 'volume' ? 'Volume' : 'Share');

export const subscription = (session, { kind, id }) => ({
  calls: [
    { call: 'ShareService/GetShare', request: { share: `${kind}/${id}`, read: { usage: true } } },
    { call: 'ReplicaService/ListReplicas', request: { share: id } },
    { call: 'SnapshotService/ListSnapshots', request: { share: id, read: { stale: true } } },
    { call: 'ClusterService/Why', request: { resource: `${kind}/${id}` } },
    { call: 'ClusterService/GetHistory', request: { resource: `${kind}/${id}` } },
    { call: 'ClusterService/GetActivity', request: { project: '*', share: id } },
    schedulesCall({ share: id }),
    ...(kind === 'share' ? [{ call: 'AccessService/ListAccess', request: { target: { share: id }, read: { stale: true } } }] : []),
    ...backupPlansCalls(session),
  ],
  lookup: backupsLookup(listedProject(session)),
  resource: `${kind}/${id}`,
  history: 1,
});

export function draw(main, answers, events, session, at) {
  const [found, listed, snapshots, why, past, activity, schedules, ...optional] = answers, share = found.value?.share;
  if (isMissing(found, share)) return updateChildren(main, renderMissing(share?.name ?? title(at), found), events.length > 0 && eventList(events));
  const backups = optional.pop(), access = at.kind === 'share' && optional.shift(), [plans] = optional, plan = plans?.value?.plans?.find(one => one.shareId === share.id) ?? backupPlanOf(share);
  const on = shareTarget(session, share), { name, flags } = on, noun = name.split('/')[0];
  const short = noun === 'volume' ? name : share.name; // for commands that accept both shares and volumes
  const projectCommand = (...words) => renderCommand(...words, ...flags);
  const shareButton = (action, more) => actionButton(session, action, { ...on, ...more });
  document.title = `${share.name} · Cairn`;
  updateChildren(main,
    h('div', { class: 'heading' }, h('h1', {}, share.name), h('span', {}, shareStatus(share)), projectCommand(noun, 'show', share.name)),
    h('div', { class: 'actions' }, shareButton(actions.snapshot), shareButton(backupActions.create), shareButton(actions.extend, { size: share.size }), shareButton(actions.clone),
      shareButton(actions.retype, { type: share.type }), shareButton(actions.move), shareButton(actions.delete), share.move?.step === 'in sync' && shareButton(actions.cutOver),
      runningTasks(share).filter(task => cancellableTasks.includes(task.kind)).map(task => shareButton(actions.cancel, { task: task.id, kind: task.kind }))),
    // The wrapper keeps the positions of the later sections, and with them the focus.
    h('div', { class: 'problems' }, renderError(found), renderFault(share.fault), renderError(activity),
      (share.conditions ?? []).map(({ message, nextStep }) => h('p', { class: 'notice' }, `${message}. Next step: ${nextStep}`))),
    h('div', { class: 'tiles' }, renderTile('Size', formatSize(share.size), share.usage ? [renderUsage(share.usage.bytes, share.size), ' used'] : 'used space unknown'), renderRateTiles(activity.value)),
    noun === 'volume'
      ? h('section', {}, renderHeading('Attachments', shareButton(actions.attach, { protocol: share.protocol }), projectCommand('volume', 'attachments', share.name)),
        renderAttachments(share.attachments ?? [], shareButton), h('p', { class: 'small' }, 'To attach it as a block device, run this on the host: ', projectCommand('volume', 'attach', share.name, '--here')))
      : h('section', {}, renderHeading('How to connect', openFilesLink(session, share)), renderConnection(share, access.value?.rules ?? [])),
    access && h('section', {}, renderHeading('Access rules', shareButton(actions.allow, { protocol: share.protocol, locations: share.locations }), projectCommand('access', 'list', share.name)), renderError(access), renderAccessRules(access.value, shareButton)),
    h('section', {}, renderHeading('Snapshots', projectCommand('snapshot', 'list', short)), renderError(snapshots), renderSnapshots([...snapshots.rows.values()], shareButton, one => snapshotLink(session, share, one))),
    h('section', {}, renderHeading('Backups', projectCommand('backup', 'list', '*', short)), renderBackupsOf(session, share, backups)),
    h('section', {}, renderHeading('Schedules', !schedules.rows.size && shareButton(scheduleActions.snapshots), !plan && shareButton(scheduleActions.backups), projectCommand('schedule', 'list', short)),
      renderError(schedules), plans && renderError(plans), renderSchedules(session, [...[...schedules.rows.values()].map(snapshotRow), ...(plan ? [backupRow(plan)] : [])])),
    h('section', {}, renderHeading('Replicas', shareButton(actions.addReplica), share.scrub && shareButton(actions.scrub), projectCommand('replica', 'list', short)), renderError(listed),
      renderReplicas(listed.value, shareButton, noun), share.scrub && renderScrub(share.scrub)),
    h('section', {}, renderHeading('Last 24 hours', projectCommand('history', name)), renderError(past), renderCharts(past.value)),
    renderFacts([
      ['Project', share.project], ['Type', share.type], ['Protocol', share.protocol], ['Share network', share.network && h('a', { href: `#/network/${share.networkId}` }, share.network)],
      ['Share server', share.server], ['Group', share.group && h('a', { href: `#/group/${share.groupId}` }, share.group)],
      ['Description', share.description], ['Created', formatTime(share.createdAt)], ['Protected', share.protected && 'it cannot be deleted'],
      ['Encrypted', share.encryptionKeyId && `with key ${share.encryptionKeyId}`],
      ['Read-only', share.readOnly && 'hosts can attach it only for reading'], ['Reserved for', share.reservations?.map(one => one.consumer || 'a host').join(', ')],
      ['Pinned to its node by', share.pinningHosts?.join(', ')],
    ]),
    renderDiagnosis(why, share, projectCommand('why', name)),
    h('section', {}, renderHeading('Recent events', projectCommand('events', name)), eventList(events.slice(0, 50))));
}

const states = { active: ['good', 'active'], in_sync: ['good', 'in sync'], catching_up: ['busy', 'catching up'], out_of_sync: ['busy', 'not in sync'] };

function renderReplicas(answer, shareButton, noun) {
  if (!answer) return null;
  const minCopies = answer.minCopies ?? 0;
  return [
    answer.waits && h('p', { class: 'notice' }, answer.waits),
    minCopies > 0 && h('p', { class: 'small' }, `Replicated synchronously. ${noun === 'volume' ? 'Hosts' : 'Clients'} wait while fewer than ${minCopies} replicas are in sync.`),
    renderTable('Replicas', ['Node', 'Pool', 'State', minCopies > 0 ? 'Latency' : 'Lag', 'Note', 'Actions'], (answer.replicas ?? []).map(({ replica, lagMs, lagBytes, received, total, error }) => [
      nodeLink(replica.node), replica.pool, replica.fault ? faultMark(replica.fault) : statusMark(...(states[replica.mirror?.state ?? replica.state] ?? ['off', replica.state])),
      replica.state === 'active' ? '' : replica.mirror ? replica.mirror.latencyUs && formatLatency(replica.mirror.latencyUs / 1e6) : formatLag(lagMs, lagBytes),
      Number(total) > 0 ? [usageBar(replica.mirror ? 'compared' : 'copied', ['used', percent(received, total)]), ` ${formatSize(received)} of ${formatSize(total)}`] : error ?? replica.fault?.message ?? '',
      [replica.state === 'in_sync' && shareButton(actions.promote, { node: replica.node }),
        replica.state !== 'active' && shareButton(actions.removeReplica, { node: replica.node, replica: replica.id })],
    ])),
  ];
}

const renderScrub = ({ endedAt, result, differentBytes, task }) => [
  h('p', { class: Number(differentBytes ?? 0) > 0 ? 'notice' : 'small' }, endedAt ? ['Last scrub ', formatTime(endedAt), `: ${result}.`] : 'No scrub has ended yet.'),
  task && h('p', { class: 'small' }, `Running scrub: ${task.step} `, Number(task.total ?? 0) > 0 && usageBar('compared', ['used', percent(task.received, task.total)])),
];

// formatLag formats the upper bound of a replica's lag. Responses omit zero values.
function formatLag(milliseconds, bytes) {
  if (Number(milliseconds ?? 0) < 0) return 'unknown';
  return formatDuration(Number(milliseconds ?? 0)) + (Number(bytes ?? 0) > 0 ? `, ${formatSize(bytes)}` : '');
}

const ruleCells = ({ level, role, state, suspended }) => [
  { admin: 'administer the files', home: 'home folder' }[role] ?? (level === 'rw' ? 'read and write' : 'read'),
  suspended && state === 'active' ? statusMark('off', 'suspended') : statusMark(state === 'active' ? 'good' : state === 'error' ? 'bad' : 'busy', state.replaceAll('_', ' '))];

function renderAccessRules(answer, shareButton) {
  if (!answer) return null;
  if (!answer.rules?.length) return h('p', { class: 'empty' }, 'No access rules yet. Clients need one to connect.');
  return renderTable('Access rules', ['Who', 'Kind', 'Access', 'State', 'Actions'], answer.rules.map(rule => [
    loginOf(rule), rule.kind, ...ruleCells(rule),
    [rule.kind === 'user' && !rule.account && actions.setPassword, actions.deny].map(action => action && shareButton(action, { rule: rule.id, kind: rule.kind, who: rule.who }))]));
}

function renderAttachments(rules, shareButton) {
  if (!rules.length) return h('p', { class: 'empty' }, 'No host is attached.');
  return renderTable('Attachments', ['Host', 'Access', 'State', 'Actions'], rules.map(rule => [rule.who, ...ruleCells(rule), shareButton(actions.detach, { host: rule.who })]));
}

function renderSnapshots(snapshots, shareButton, renderName) {
  if (!snapshots.length) return h('p', { class: 'empty' }, 'No snapshots yet.');
  const newest = snapshots.sort((a, b) => b.createdAt.localeCompare(a.createdAt));
  return [
    renderTable('Snapshots', ['Name', 'Created', 'State', 'Locked until', 'Actions'], newest.slice(0, 100).map(one => [
      renderName(one), formatTime(one.createdAt), statusMark(one.status === 'available' ? 'good' : 'busy', one.status), describeLock(one),
      one.status === 'available' && [!one.diverged && actions.revert, actions.clone, actions.lockSnapshot, !one.groupSnapshot && !one.lockedUntil && actions.deleteSnapshot]
        .map(action => action && shareButton(action, { snapshot: one.name, snapshotID: one.id, diverged: one.diverged })),
    ])),
    newest.length > 100 && h('p', { class: 'small' }, `and ${newest.length - 100} older ones`),
  ];
}

// The page of one share or volume: its locations, replica lag, access rules, snapshots and history,
// and an explanation of its state.

import { actionButton } from './act.js';
import { actions } from './actions.js';
import { renderCharts } from './chart.js';
import { renderCommand, projectFlag } from './command.js';
import { h, updateChildren } from './dom.js';
import { formatTime, formatDuration, percent, formatSize } from './format.js';
import { usageBar, renderError, eventList, renderFacts, renderFault, renderHeading, statusMark, nodeLink, qualifiedName, staleNote, shareStatus } from './parts.js';

const kinds = { share: 'files', volume: 'block' };

export const title = ({ kind }) => (kind === 'volume' ? 'Volume' : 'Share');

export const subscription = (_, { kind, id }) => ({
  calls: [
    { call: 'ShareService/GetShare', request: { share: id, read: { usage: true } } },
    { call: 'ReplicaService/ListReplicas', request: { share: id } },
    { call: 'SnapshotService/ListSnapshots', request: { share: id, read: { stale: true } } },
    { call: 'ClusterService/Why', request: { resource: `${kind}/${id}` } },
    { call: 'ClusterService/GetHistory', request: { resource: `${kind}/${id}` } },
    ...(kinds[kind] === 'files' ? [{ call: 'AccessService/ListAccess', request: { target: { share: id }, read: { stale: true } } }] : []),
  ],
  resource: `${kind}/${id}`,
  history: 1,
});

export function draw(main, answers, events, session) {
  const [found, listed, snapshots, why, past, access] = answers, share = found.value?.share;
  if (!share) {
    return updateChildren(main, h('h1', {}, 'Share'), renderError(found) || h('p', { class: 'empty' }, 'Loading …'), events.length > 0 && eventList(events));
  }
  const name = qualifiedName(share), flags = projectFlag(session, share.project), noun = name.split('/')[0];
  const short = noun === 'volume' ? name : share.name; // for commands that accept both shares and volumes
  const projectCommand = (...words) => renderCommand(...words, ...flags);
  const on = { id: share.id, project: share.project, name, flags }, shareButton = (action, more) => actionButton(session, action, { ...on, ...more });
  document.title = `${share.name} · Cairn`;
  updateChildren(main,
    h('div', { class: 'heading' }, h('h1', {}, share.name), shareStatus(share), shareButton(actions.snapshot), shareButton(actions.move),
      share.move?.step === 'in sync' && shareButton(actions.cutOver), projectCommand(noun, 'show', share.name)),
    renderError(found), staleNote(answers), renderFault(share.fault),
    h('section', { class: 'why' }, renderHeading('Diagnosis', projectCommand('why', name)), renderError(why), renderExplanation(why.value)),
    renderFacts([
      ['Size', formatSize(share.size)], ['Used', share.usage && renderUsage(share)], ['Project', share.project], ['Type', share.type], ['Protocol', share.protocol],
      ['Share network', share.network], ['Share server', share.server],
      ['Group', share.group], ['Description', share.description], ['Created', formatTime(share.createdAt)], ['Protected', share.protected && 'it cannot be deleted'],
    ]),
    share.locations?.length > 0 && h('section', {}, renderHeading('Export locations'), h('ul', {}, share.locations.map(location => h('li', {}, h('code', {}, location.url))))),
    h('section', {}, renderHeading('Replicas', share.scrub && shareButton(actions.scrub), projectCommand('replica', 'list', short)), renderError(listed),
      renderReplicas(listed.value, shareButton), share.scrub && renderScrub(share.scrub)),
    h('section', {}, renderHeading('Last 24 hours', projectCommand('history', name)), renderError(past), renderCharts(past.value)),
    access && h('section', {}, renderHeading('Access rules', shareButton(actions.allow), projectCommand('access', 'list', share.name)), renderError(access), renderAccessRules(access.value, shareButton)),
    h('section', {}, renderHeading('Snapshots', projectCommand('snapshot', 'list', short)), renderError(snapshots), renderSnapshots([...snapshots.rows.values()], shareButton)),
    h('section', {}, renderHeading('Recent events', projectCommand('events', name)), eventList(events.slice(0, 50))));
}

const renderUsage = ({ usage, size: all }) => [usageBar(`${Math.round(percent(usage.bytes, all))} % used`, ['used', percent(usage.bytes, all)]), ` ${formatSize(usage.bytes)}`];

export const renderExplanation = why => why && [
  h('p', { class: 'large' }, why.summary),
  h('dl', { class: 'lines' }, (why.lines ?? []).map(line => h('div', {}, h('dt', {}, line.topic), h('dd', {}, line.text)))),
];

const states = { active: ['good', 'active'], in_sync: ['good', 'in sync'], catching_up: ['busy', 'catching up'], out_of_sync: ['busy', 'not in sync'] };

const renderTable = (caption, columns, rows) => h('div', { class: 'scroll' }, h('table', {},
  h('caption', { class: 'unseen' }, caption),
  h('thead', {}, h('tr', {}, columns.map(column => h('th', { scope: 'col' }, column)))),
  h('tbody', {}, rows.map(([first, ...others]) => h('tr', {}, h('th', { scope: 'row' }, first), others.map(cell => h('td', {}, cell)))))));

function renderReplicas(answer, shareButton) {
  if (!answer) return null;
  const minCopies = answer.minCopies ?? 0;
  return [
    answer.waits && h('p', { class: 'notice' }, answer.waits),
    minCopies > 0 && h('p', { class: 'small' }, `Replicated synchronously. Hosts wait while fewer than ${minCopies} replicas are in sync.`),
    renderTable('Replicas', ['Node', 'Pool', 'State', minCopies > 0 ? 'Latency' : 'Lag', '', ''], (answer.replicas ?? []).map(({ replica, lagMs, lagBytes, received, total, error }) => [
      nodeLink(replica.node), replica.pool, replica.fault ? statusMark('bad', replica.fault.code) : statusMark(...(states[replica.mirror?.state ?? replica.state] ?? ['off', replica.state])),
      replica.state === 'active' ? '' : replica.mirror ? formatLatency(replica.mirror.latencyUs) : formatLag(lagMs, lagBytes),
      Number(total) > 0 ? [usageBar(replica.mirror ? 'compared' : 'copied', ['used', percent(received, total)]), ` ${formatSize(received)} of ${formatSize(total)}`] : error ?? replica.fault?.message ?? '',
      replica.state === 'in_sync' && shareButton(actions.promote, { node: replica.node }),
    ])),
  ];
}

const renderScrub = ({ endedAt, result, differentBytes, task }) => [
  h('p', { class: Number(differentBytes ?? 0) > 0 ? 'notice' : 'small' }, endedAt ? ['Last scrub ', formatTime(endedAt), `: ${result}.`] : 'No scrub has ended yet.'),
  task && h('p', { class: 'small' }, `Running scrub: ${task.step} `, Number(task.total ?? 0) > 0 && usageBar('compared', ['used', percent(task.received, task.total)])),
];

const formatLatency = microseconds => Number(microseconds ?? 0) > 0 ? `${(Number(microseconds) / 1000).toFixed(2)} ms` : '';

// formatLag formats the upper bound of a replica's lag. Responses omit zero values.
function formatLag(milliseconds, bytes) {
  if (Number(milliseconds ?? 0) < 0) return 'unknown';
  return formatDuration(Number(milliseconds ?? 0)) + (Number(bytes ?? 0) > 0 ? `, ${formatSize(bytes)}` : '');
}

function renderAccessRules(answer, shareButton) {
  if (!answer) return null;
  if (!answer.rules?.length) return h('p', { class: 'empty' }, 'No access rules yet.');
  return renderTable('Access rules', ['Who', 'Kind', 'Access', 'State', ''], answer.rules.map(rule => [
    rule.who, rule.kind, rule.level === 'rw' ? 'read and write' : 'read', statusMark(rule.state === 'active' ? 'good' : rule.state === 'error' ? 'bad' : 'busy', rule.state.replaceAll('_', ' ')),
    shareButton(actions.deny, { rule: rule.id, kind: rule.kind, who: rule.who }),
  ]));
}

function renderSnapshots(snapshots, shareButton) {
  if (!snapshots.length) return h('p', { class: 'empty' }, 'No snapshots yet.');
  const newest = snapshots.sort((a, b) => b.createdAt.localeCompare(a.createdAt));
  return [
    renderTable('Snapshots', ['Name', 'Created', 'State', ''], newest.slice(0, 100).map(one => [
      one.name, formatTime(one.createdAt), statusMark(one.status === 'available' ? 'good' : 'busy', one.status), one.status === 'available' && !one.diverged && shareButton(actions.revert, { snapshot: one.name }),
    ])),
    newest.length > 100 && h('p', { class: 'small' }, `and ${newest.length - 100} older ones`),
  ];
}

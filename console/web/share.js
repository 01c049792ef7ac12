// One share or volume: where it is, how far behind its replicas are, who may use it, its snapshots and history, and why it is as it is.

import { button } from './act.js';
import { actions } from './actions.js';
import { charts } from './chart.js';
import { command, inProject } from './command.js';
import { h, show } from './dom.js';
import { clock, duration, percent, size } from './format.js';
import { bar, errorOf, eventList, facts, fault, heading, mark, nodeLink, reference, staleNote, statusOf } from './parts.js';

const kinds = { share: 'files', volume: 'block' };

export const title = ({ kind }) => (kind === 'volume' ? 'Volume' : 'Share');

export const wants = (_, { kind, id }) => ({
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
    return show(main, h('h1', {}, 'Share'), errorOf(found) || h('p', { class: 'empty' }, 'Loading …'), events.length > 0 && eventList(events));
  }
  const name = reference(share), flags = inProject(session, share.project), noun = name.split('/')[0];
  const short = noun === 'volume' ? name : share.name; // where a command takes both
  const see = (...words) => command(...words, ...flags);
  const on = { id: share.id, project: share.project, name, flags }, may = (action, more) => button(session, action, { ...on, ...more });
  document.title = `${share.name} · Cairn`;
  show(main,
    h('div', { class: 'heading' }, h('h1', {}, share.name), statusOf(share), may(actions.snapshot), may(actions.move),
      share.move?.step === 'in sync' && may(actions.cutOver), see(noun, 'show', share.name)),
    errorOf(found), staleNote(answers), fault(share.fault),
    h('section', { class: 'why' }, heading('Why it is as it is', see('why', name)), errorOf(why), explained(why.value)),
    facts([
      ['Size', size(share.size)], ['Used', share.usage && used(share)], ['Project', share.project], ['Type', share.type], ['Protocol', share.protocol],
      ['Group', share.group], ['Description', share.description], ['Created', clock(share.createdAt)], ['Protected', share.protected && 'it cannot be deleted'],
    ]),
    share.locations?.length > 0 && h('section', {}, heading('Where clients reach it'), h('ul', {}, share.locations.map(location => h('li', {}, h('code', {}, location.url))))),
    h('section', {}, heading('Replicas', see('replica', 'list', short)), errorOf(listed), replicas(listed.value, may)),
    h('section', {}, heading('The last day', see('history', name)), errorOf(past), charts(past.value)),
    access && h('section', {}, heading('Who may use it', may(actions.allow), see('access', 'list', share.name)), errorOf(access), rules(access.value, may)),
    h('section', {}, heading('Snapshots', see('snapshot', 'list', short)), errorOf(snapshots), taken([...snapshots.rows.values()], may)),
    h('section', {}, heading('What happened', see('events', name)), eventList(events.slice(0, 50))));
}

const used = ({ usage, size: all }) => [bar(`${Math.round(percent(usage.bytes, all))} % used`, ['used', percent(usage.bytes, all)]), ` ${size(usage.bytes)}`];

export const explained = why => why && [
  h('p', { class: 'large' }, why.summary),
  h('dl', { class: 'lines' }, (why.lines ?? []).map(line => h('div', {}, h('dt', {}, line.topic), h('dd', {}, line.text)))),
];

const states = { active: ['good', 'active'], in_sync: ['good', 'in sync'], out_of_sync: ['busy', 'not in sync'] };

const simple = (caption, columns, rows) => h('div', { class: 'scroll' }, h('table', {},
  h('caption', { class: 'unseen' }, caption),
  h('thead', {}, h('tr', {}, columns.map(column => h('th', { scope: 'col' }, column)))),
  h('tbody', {}, rows.map(([first, ...others]) => h('tr', {}, h('th', { scope: 'row' }, first), others.map(cell => h('td', {}, cell)))))));

function replicas(answer, may) {
  if (!answer) return null;
  return [
    answer.waits && h('p', { class: 'notice' }, answer.waits),
    simple('Replicas', ['Node', 'Pool', 'State', 'Behind', '', ''], (answer.replicas ?? []).map(({ replica, lagMs, lagBytes, received, total, error }) => [
      nodeLink(replica.node), replica.pool, replica.fault ? mark('bad', replica.fault.code) : mark(...(states[replica.state] ?? ['off', replica.state])),
      replica.state === 'active' ? '' : lag(lagMs, lagBytes),
      Number(total) > 0 ? [bar('copied', ['used', percent(received, total)]), ` ${size(received)} of ${size(total)}`] : error ?? replica.fault?.message ?? '',
      replica.state === 'in_sync' && may(actions.promote, { node: replica.node }),
    ])),
  ];
}

// lag is how old a replica is at most. Zero is left out of answers.
function lag(milliseconds, bytes) {
  if (Number(milliseconds ?? 0) < 0) return 'unknown';
  return duration(Number(milliseconds ?? 0)) + (Number(bytes ?? 0) > 0 ? `, ${size(bytes)}` : '');
}

function rules(answer, may) {
  if (!answer) return null;
  if (!answer.rules?.length) return h('p', { class: 'empty' }, 'Nobody yet.');
  return simple('Access rules', ['Who', 'Kind', 'May', 'State', ''], answer.rules.map(rule => [
    rule.who, rule.kind, rule.level === 'rw' ? 'read and write' : 'read', mark(rule.state === 'active' ? 'good' : rule.state === 'error' ? 'bad' : 'busy', rule.state.replaceAll('_', ' ')),
    may(actions.deny, { rule: rule.id, kind: rule.kind, who: rule.who }),
  ]));
}

function taken(snapshots, may) {
  if (!snapshots.length) return h('p', { class: 'empty' }, 'There are none.');
  const newest = snapshots.sort((a, b) => b.createdAt.localeCompare(a.createdAt));
  return [
    simple('Snapshots', ['Name', 'Created', 'State', ''], newest.slice(0, 100).map((one, i) => [
      one.name, clock(one.createdAt), mark(one.status === 'available' ? 'good' : 'busy', one.status), i === 0 && may(actions.revert, { snapshot: one.name }),
    ])),
    newest.length > 100 && h('p', { class: 'small' }, `and ${newest.length - 100} older ones`),
  ];
}

// What several pages show: states, bars, shares and their replicas.

import { h } from './dom.js';
import { clock, count, percent, size } from './format.js';

const marks = { good: '●', busy: '◐', bad: '▲', off: '○' };

// mark is a state in words, with a shape and a colour that say the same.
export const mark = (kind, text) => h('span', { class: `mark ${kind}` }, h('span', { 'aria-hidden': 'true' }, marks[kind]), ` ${text}`);

// bar shows how full something is; parts are drawn over each other, the widest first.
export function bar(label, ...parts) {
  return h('svg', { class: 'bar', viewBox: '0 0 100 10', preserveAspectRatio: 'none', role: 'img', 'aria-label': label },
    h('rect', { class: 'all', width: 100, height: 10 }),
    parts.map(([kind, width]) => h('rect', { class: kind, width: width.toFixed(1), height: 10 })));
}

export const isVolume = share => share.format === 'block' || share.protocol === 'nbd' || share.protocol === 'iscsi';
export const kindOf = share => (isVolume(share) ? 'volume' : 'share');

// reference is how the command line names it where shares and volumes are meant.
export const reference = share => `${kindOf(share)}/${share.name}`;

export const link = share => h('a', { href: `#/${kindOf(share)}/${share.id}` }, share.name);

export const nodeLink = name => h('a', { href: `#/node/${encodeURIComponent(name)}` }, name);

// work is what is being done with a share: its task, or its move.
export const work = share => [share.task, share.move].filter(task => task?.state === 'running');

/** @param {string} health healthy, degraded, at_risk or unavailable */
export const healthMark = health => mark({ healthy: 'good', degraded: 'busy' }[health] ?? 'bad', health.replaceAll('_', ' '));

export function statusOf(share) {
  if (share.fault) return mark('bad', share.fault.code.replaceAll('_', ' '));
  const [task] = work(share);
  if (task) return mark('busy', task.step ? `${task.kind}: ${task.step}` : task.kind);
  if (share.conditions?.length) return [`${share.manilaStatus} `, healthMark(share.health)];
  return mark(share.status === 'available' ? 'good' : 'busy', share.manilaStatus || share.status);
}

export const active = share => share.replicas?.find(replica => replica.state === 'active');

export const poolOf = replica => (replica ? `${replica.node}/${replica.pool}` : '');

export const fault = problem => problem && h('p', { class: 'fault' }, problem.message);

// poolBar is what is used of a pool, and what is promised.
export function poolBar(pool) {
  const total = Number(pool.total ?? 0), free = Number(pool.free ?? 0);
  const promised = percent(pool.provisioned ?? 0, pool.provisionable ?? 0);
  const known = free >= 0 && total > 0;
  const used = known ? percent(total - free, total) : 0;
  const level = used >= 90 ? 'used full' : used >= 80 ? 'used high' : 'used';
  const text = known ? `${Math.round(used)} % used, ${size(free)} free of ${size(total)}` : `${size(total)}; nobody knows how much is free`;
  return [
    bar(text, ['promised', promised], [level, used]),
    h('p', { class: 'small' }, `${text} · ${size(pool.provisioned)} promised`),
  ];
}

export function eventList(events) {
  if (!events.length) return h('p', { class: 'empty' }, 'Nothing has happened yet.');
  return h('ol', { class: 'events' }, events.map(event => h('li', { class: weight(event) },
    h('time', { datetime: event.at }, clock(event.at)), ' ',
    h('span', {}, event.message),
    event.user && h('span', { class: 'small' }, ` by ${event.user}`))));
}

const weight = event => (/failed|\.(down|faulty|lost|diverged|failing|rewound|failover|error)$/.test(event.kind) ? 'bad' : null);

export function errorOf(answer) {
  return answer.error && h('p', { class: 'fault', role: 'alert' }, answer.error.message);
}

export const staleNote = answers => answers.some(answer => answer.stale) &&
  h('p', { class: 'notice' }, 'The cluster cannot decide now, perhaps because too few nodes are up. You see what this node last knew.');

export const facts = pairs => h('dl', { class: 'facts' }, pairs.filter(([, value]) => value).map(([name, value]) => h('div', {}, h('dt', {}, name), h('dd', {}, value))));

export const heading = (text, ...more) => h('div', { class: 'heading' }, h('h2', {}, text), more);

export const number = count;

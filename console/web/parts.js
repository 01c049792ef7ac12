// Components that several pages share: status marks, bars, shares and their replicas.

import { projectFlag } from './command.js';
import { h } from './dom.js';
import { formatError, formatTime, percent, formatSize } from './format.js';

const marks = { good: '●', busy: '◐', bad: '▲', off: '○' };

// statusMark shows a state as text, with a matching shape and colour.
export const statusMark = (kind, text) => h('span', { class: `mark ${kind}` }, h('span', { 'aria-hidden': 'true' }, marks[kind]), ` ${text}`);

// usageBar draws a usage bar. The parts overlap, so pass the widest first.
export function usageBar(label, ...parts) {
  return h('svg', { class: 'bar', viewBox: '0 0 100 10', preserveAspectRatio: 'none', role: 'img', 'aria-label': label },
    h('rect', { class: 'all', width: 100, height: 10 }),
    parts.map(([kind, width]) => h('rect', { class: kind, width: width.toFixed(1), height: 10 })));
}

export const isVolume = share => share.format === 'block' || share.protocol === 'nbd' || share.protocol === 'iscsi';
export const kindOf = share => (isVolume(share) ? 'volume' : 'share');

// qualifiedName returns share/NAME or volume/NAME, as CLI commands that accept both expect it.
export const qualifiedName = share => `${kindOf(share)}/${share.name}`;

export const shareLink = share => h('a', { href: `#/${kindOf(share)}/${share.id}` }, share.name);

export const nodeLink = name => h('a', { href: `#/node/${encodeURIComponent(name)}` }, name);

// runningTasks returns the share's task and move, if they are running.
export const runningTasks = share => [share.task, share.move].filter(task => task?.state === 'running');

/** @param {string} health healthy, degraded, at_risk or unavailable */
export const healthMark = health => statusMark({ healthy: 'good', degraded: 'busy' }[health] ?? 'bad', health.replaceAll('_', ' '));

/** @param {{code: string}} fault */
export const faultMark = fault => statusMark('bad', fault.code.replaceAll('_', ' '));

export function shareStatus(share) {
  if (share.fault) return faultMark(share.fault);
  const [task] = runningTasks(share);
  if (task) return statusMark('busy', task.step ? `${task.kind}: ${task.step}` : task.kind);
  if (share.conditions?.length) return [`${share.manilaStatus} `, healthMark(share.health)];
  return statusMark(share.status === 'available' ? 'good' : 'busy', share.manilaStatus || share.status);
}

export const activeReplica = share => share.replicas?.find(replica => replica.state === 'active');

export const poolName = replica => (replica ? `${replica.node}/${replica.pool}` : '');

export const renderFault = problem => problem && h('p', { class: 'fault' }, problem.message);

export const usageClass = percentage => (percentage >= 90 ? 'used full' : percentage >= 80 ? 'used high' : 'used');

// poolBar shows a pool's used and provisioned space.
export function poolBar(pool) {
  const total = Number(pool.total ?? 0), free = Number(pool.free ?? 0);
  const promised = percent(pool.provisioned ?? 0, pool.provisionable ?? 0);
  const known = free >= 0 && total > 0;
  const used = known ? percent(total - free, total) : 0;
  const text = known ? `${Math.round(used)} % used, ${formatSize(free)} free of ${formatSize(total)}` : `${formatSize(total)}; free space unknown`;
  return [
    usageBar(text, ['promised', promised], [usageClass(used), used]),
    h('p', { class: 'small' }, `${text} · ${formatSize(pool.provisioned)} provisioned`),
  ];
}

export function eventList(events) {
  if (!events.length) return h('p', { class: 'empty' }, 'No events yet.');
  return h('ol', { class: 'events' }, events.map(event => h('li', { class: isProblem(event) && 'bad' },
    h('time', { datetime: event.at }, formatTime(event.at)), ' ',
    h('span', {}, event.message),
    event.user && h('span', { class: 'small' }, ` by ${event.user}`))));
}

export const isProblem = event => /failed|\.(down|fault|faulty|lost|diverged|failing|rewound|failover|error)$/.test(event.kind);

export function renderError(answer) {
  return answer.error && h('p', { class: 'fault', role: 'alert' }, formatError(answer.error.message));
}

export const renderFacts = pairs => h('dl', { class: 'facts' }, pairs.filter(([, value]) => value).map(([name, value]) => h('div', {}, h('dt', {}, name), h('dd', {}, value))));

export const renderHeading = (text, ...more) => h('div', { class: 'heading' }, h('h2', {}, text), more);

export const renderTable = (caption, columns, rows) => h('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': caption }, h('table', {},
  h('caption', { class: 'unseen' }, caption),
  h('thead', {}, h('tr', {}, columns.map(column => h('th', { scope: 'col' }, column)))),
  h('tbody', {}, rows.map(([first, ...others]) => h('tr', {}, h('th', { scope: 'row' }, first), others.map(cell => h('td', {}, cell)))))));

/**
 * renderLines shows a heading and the first lines of a list from the API, or nothing if it is empty.
 * @param {string} kind fault or notice
 * @param {string} heading
 * @param {string[]} [lines]
 */
export const renderLines = (kind, heading, lines = []) => lines.length > 0 && h('div', { class: kind }, h('p', {}, heading),
  h('ul', {}, lines.slice(0, 20).map(line => h('li', {}, line)), lines.length > 20 && h('li', {}, 'and more')));

/**
 * renderDiagnosis shows the response of Why. It is folded while the resource is well.
 * @param {{value: ?{summary: string, lines?: {topic: string, text: string}[]}, error: ?{message: string}}} why
 * @param {{health?: string, fault?: object}} resource
 * @param {Element} command
 */
export function renderDiagnosis(why, { health, fault }, command) {
  const isWell = health === 'healthy' && !fault && !why.error;
  return h('details', { class: 'why', open: !isWell, 'data-state': isWell ? 'well' : 'unwell' }, h('summary', {}, h('h2', {}, 'Diagnosis')), renderError(why),
    why.value && [h('p', { class: 'large' }, why.value.summary),
      h('dl', { class: 'lines' }, (why.value.lines ?? []).map(line => h('div', {}, h('dt', {}, line.topic), h('dd', {}, line.text))))],
    command);
}

// renderUsage shows used bytes as a bar and a number. The API omits a 0, and -1 means unknown.
export function renderUsage(bytes, size) {
  if (Number(bytes ?? 0) < 0) return 'unknown';
  const used = percent(bytes, size);
  return h('span', { class: 'usage' }, usageBar(`${Math.round(used)} % used`, [usageClass(used), used]), ` ${formatSize(bytes)}`);
}

// shareTarget describes a share or volume as the target of an action.
export const shareTarget = (session, share) => ({ id: share.id, project: share.project, name: qualifiedName(share), flags: projectFlag(session, share.project) });

/**
 * resourceLink links to a share, volume or group.
 * @param {string} name such as share/docs
 * @param {string} [id] absent if the resource has no page
 */
export const resourceLink = (name, id) => (id ? h('a', { href: `#/${name.split('/')[0]}/${id}` }, name) : name);

// withKind turns the API's name of a share or volume, docs or volume/db, into share/docs or volume/db.
export const withKind = name => (name.includes('/') ? name : `share/${name}`);

// isMissing reports whether a page's resource has not arrived yet, or no longer exists.
export const isMissing = (answer, resource) => !resource || answer.error?.code === 'NotFound';

export const renderMissing = (name, answer) => [h('h1', {}, name), renderError(answer) || h('p', { class: 'empty' }, 'Loading …')];

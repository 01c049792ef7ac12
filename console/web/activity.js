// I/O: the current figures, and the busiest and the fullest shares and volumes.

import { renderCommand } from './command.js';
import { h } from './dom.js';
import { formatLatency, formatOperations, formatSize, formatThroughput } from './format.js';
import { renderHeading, renderTable, renderUsage } from './parts.js';

/** @typedef {{readOps?: number, writeOps?: number, readBytes?: number, writeBytes?: number, latencySeconds?: number}} Rates */
/** @typedef {{id: string, name: string, project: string, rates?: Rates, usedBytes?: string, size: string}} ShareActivity */
/** @typedef {{total?: Rates, busiest?: ShareActivity[], fullest?: ShareActivity[], unreachableNodes?: string[]}} Activity */

/** @param {Rates} rates */
const operations = ({ readOps = 0, writeOps = 0 }) => readOps + writeOps;
/** @param {Rates} rates */
const throughput = ({ readBytes = 0, writeBytes = 0 }) => readBytes + writeBytes;

export const renderTile = (name, value, ...details) => h('div', { class: 'tile' }, h('p', { class: 'small' }, name), h('p', { class: 'figure' }, value), h('p', { class: 'small' }, details));

/** @param {?Activity} activity */
export function renderRateTiles(activity) {
  if (!activity) return null;
  const { total, unreachableNodes = [] } = activity;
  const missing = unreachableNodes.length > 0 && `No figures from ${unreachableNodes.join(', ')}. `;
  if (!total) return renderTile('I/O', 'not measured', missing);
  return [
    renderTile('IOPS', formatOperations(operations(total)), missing, `read ${formatOperations(total.readOps)}, write ${formatOperations(total.writeOps)}`),
    renderTile('Throughput', formatThroughput(throughput(total)), `read ${formatThroughput(total.readBytes)}, write ${formatThroughput(total.writeBytes)}`),
    renderTile('Latency', operations(total) ? formatLatency(total.latencySeconds) : 'idle', 'mean of the last seconds'),
  ];
}

/** @param {ShareActivity} row */
const nameCells = row => [h('a', { href: `#/${row.name.split('/')[0]}/${row.id}` }, row.name), row.project];

/** @param {?Activity} activity */
export function renderRankings(activity) {
  if (!activity) return null;
  const busy = (activity.busiest ?? []).filter(row => row.rates && operations(row.rates) > 0), full = activity.fullest ?? [];
  return h('div', { class: 'columns' },
    h('section', {}, renderHeading('Busiest', renderCommand('top', '--project', '*')), busy.length
      ? renderTable('Busiest', ['Name', 'Project', 'IOPS', 'Throughput'], busy.map(row => [...nameCells(row), formatOperations(operations(row.rates)), formatThroughput(throughput(row.rates))]))
      : h('p', { class: 'empty' }, 'No share or volume has measured I/O at the moment.')),
    h('section', {}, renderHeading('Fullest', renderCommand('top', '--sort', 'used', '--project', '*')), full.length
      ? renderTable('Fullest', ['Name', 'Project', 'Used', 'Size'], full.map(row => [...nameCells(row), renderUsage(row.usedBytes, row.size), formatSize(row.size)]))
      : h('p', { class: 'empty' }, 'No usage is known yet.')));
}

// Graphs of the last day, one for each series of ClusterService/GetHistory.

import { h } from './dom.js';
import { formatTime, formatDuration, formatSize } from './format.js';

const HEIGHT = 100;
const titles = { used: 'Used', behind: 'Lag' };

export function renderCharts(answer) {
  if (!answer) return null;
  const series = (answer.series ?? []).filter(one => one.values.some(value => value >= 0));
  if (!series.length) return h('p', { class: 'empty' }, 'No data recorded yet.');
  return h('div', { class: 'charts' }, series.map(renderChart));
}

function renderChart({ what, pool, values, beganAt, size: all }) {
  const formatValue = value => (what === 'behind' ? formatDuration(value * 1000) : formatSize(Math.round(value)));
  const highest = Math.max(...values), now = values.at(-1);
  const text = `${now < 0 ? 'unknown' : formatValue(now)} now${what === 'used' ? ` of ${formatSize(all)}` : ''}, at most ${formatValue(highest)}`;
  return h('figure', { class: 'chart' },
    h('figcaption', {}, `${titles[what] ?? what} · ${pool} `, h('span', { class: 'small' }, text)),
    h('svg', { viewBox: `0 0 ${values.length} ${HEIGHT}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `Last 24 hours of ${pool}: ${text}` },
      h('path', { d: areaPath(values, Math.max(highest, 1) * 1.05) })),
    h('p', { class: 'small axis', 'aria-hidden': 'true' }, h('span', {}, formatTime(beganAt)), h('span', {}, 'now')));
}

// areaPath returns the SVG path of a step chart, with gaps for unknown values.
function areaPath(values, top) {
  let path = '', open = false;
  values.forEach((value, x) => {
    if (value >= 0) path += `${open ? '' : `M${x} ${HEIGHT}`}V${(HEIGHT * (1 - value / top)).toFixed(1)}H${x + 1}`;
    else if (open) path += `V${HEIGHT}Z`;
    open = value >= 0;
  });
  return open ? `${path}V${HEIGHT}Z` : path;
}

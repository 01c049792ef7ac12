// Graphs of the last day, from the series of ClusterService/GetHistory.

import { h } from './dom.js';
import { formatDuration, formatLatency, formatOperations, formatSize, formatThroughput, formatTime } from './format.js';
import uPlot from './uplot/uPlot.esm.js';

/** @typedef {{what: string, pool?: string, beganAt: string, stepSeconds: string, values?: number[], size?: string}} Series */

const HEIGHT = 150;
const MIN_SPAN_SECONDS = 3600; // keeps the time axis readable on a new cluster
const binarySteps = Array.from({ length: 61 }, (_, power) => 2 ** power);

// Each graph has one line for each of its kinds of series. floor is the lowest top of its axis.
const graphs = {
  used: { title: 'Used', lines: { used: 'used' }, format: value => formatSize(Math.round(value)), floor: 2 ** 20, steps: binarySteps },
  behind: { title: 'Lag', lines: { behind: 'lag' }, format: value => formatDuration(value * 1000), floor: 1 },
  operations: { title: 'IOPS', lines: { read_ops: 'read', write_ops: 'write' }, format: formatOperations, floor: 1 },
  throughput: { title: 'Throughput', lines: { read_bytes: 'read', write_bytes: 'write' }, format: formatThroughput, floor: 1024, steps: binarySteps },
  latency: { title: 'Latency', lines: { latency: 'mean' }, format: formatLatency, floor: 0.001 },
};

/** @param {?{series?: Series[]}} answer */
export function renderCharts(answer) {
  if (!answer) return null;
  const known = (answer.series ?? []).filter(one => one.values?.some(value => value >= 0));
  const charts = Object.entries(graphs).flatMap(([kind, { lines }]) =>
    [...Map.groupBy(known.filter(one => one.what in lines), one => one.pool ?? '')].map(([pool, series]) => renderChart(kind, pool, series)));
  return charts.length ? h('div', { class: 'charts' }, charts) : h('p', { class: 'empty' }, 'No data recorded yet.');
}

/**
 * renderChart returns one graph. Its caption has the figures for screen readers.
 * @param {string} kind
 * @param {string} pool
 * @param {Series[]} series
 */
function renderChart(kind, pool, series) {
  const { title, lines, format } = graphs[kind];
  const summary = series.map(({ what, values, size }) => {
    const now = values.at(-1) < 0 ? 'unknown' : format(values.at(-1));
    return `${series.length > 1 ? `${lines[what]} ` : ''}${now} now${kind === 'used' ? ` of ${formatSize(size)}` : ''}, at most ${format(Math.max(...values))}`;
  }).join('; ');
  return h('figure', { class: 'chart' },
    h('figcaption', {}, pool ? `${title} · ${pool}` : title, h('p', { class: 'small' }, summary)),
    h('time-chart', { 'aria-hidden': 'true', 'data-graph': JSON.stringify({ kind, series }) }));
}

/**
 * toColumns returns the times and the values of a series. Unknown values are null.
 * @param {Series} series
 * @returns {[number[], number[]]}
 */
function toColumns({ beganAt, stepSeconds, values }) {
  const first = values.findIndex(value => value >= 0), start = Date.parse(beganAt) / 1000;
  const known = values.slice(first);
  return [known.map((_, i) => start + (first + i) * Number(stepSeconds)), known.map(value => (value < 0 ? null : value))];
}

// TimeChart draws its attribute data-graph, and redraws when that, its width or the colours change.
class TimeChart extends HTMLElement {
  static observedAttributes = ['data-graph'];
  /** @type {?uPlot} */
  #plot = null;
  #darkMode = matchMedia('(prefers-color-scheme: dark)');
  #resizes = new ResizeObserver(() => requestAnimationFrame(() => this.#plot?.setSize({ width: this.clientWidth, height: HEIGHT })));

  connectedCallback() {
    this.#draw();
    this.#resizes.observe(this);
    this.#darkMode.addEventListener('change', this.#draw);
  }

  disconnectedCallback() {
    this.#resizes.disconnect();
    this.#darkMode.removeEventListener('change', this.#draw);
    this.#plot?.destroy();
    this.#plot = null;
  }

  attributeChangedCallback() {
    if (this.#plot) this.#draw();
  }

  #draw = () => {
    /** @type {{kind: string, series: Series[]}} */
    const { kind, series } = JSON.parse(this.dataset.graph);
    const { lines, format, floor, steps } = graphs[kind];
    // A canvas cannot use CSS variables, so style.css passes the colours in these properties.
    const { color, outlineColor, fill, stroke } = getComputedStyle(this);
    const axis = { stroke: color, grid: { stroke: outlineColor, width: 1 }, ticks: { show: false } };
    const clock = seconds => new Date(seconds * 1000).toLocaleTimeString('en-GB', { timeStyle: 'short' });
    this.#plot?.destroy();
    this.#plot = new uPlot({
      width: this.clientWidth,
      height: HEIGHT,
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: ({ data: [times] }) => [Math.min(times[0], times[times.length - 1] - MIN_SPAN_SECONDS), times[times.length - 1]] },
        y: { range: (_, __, max) => [0, Math.max(floor, max * 1.1)] },
      },
      axes: [
        { ...axis, size: 26, values: (_, ticks) => ticks.map(clock) },
        { ...axis, size: 78, space: 26, incrs: steps, values: (_, ticks) => ticks.map(tick => format(tick)) },
      ],
      series: [
        { label: 'time', value: (_, seconds) => (seconds === null ? '–' : formatTime(seconds * 1000)) },
        ...series.map(({ what }) => ({
          label: lines[what], width: 2, stroke: lines[what] === 'write' ? stroke : fill, dash: lines[what] === 'write' ? [6, 3] : undefined,
          points: { show: true, size: 4 }, value: (_, value) => (value === null ? '–' : format(value)),
        })),
      ],
    }, uPlot.join(series.map(toColumns)), this);
  };
}

customElements.define('time-chart', TimeChart);

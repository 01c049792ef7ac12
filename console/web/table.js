// A sortable, filterable table. It shows 100 rows at a time, so it stays fast with 10,000 rows.

import { announce, h, updateChildren } from './dom.js';
import { formatCount, pluralize } from './format.js';

const PAGE = 100;

const order = new Intl.Collator('en', { numeric: true });
const compare = (a, b) => (typeof a === 'number' && typeof b === 'number' ? a - b : order.compare(a ?? '', b ?? ''));

// createTable returns a table. Each column has a name and value(row), which is used to sort and
// filter. The optional cell(row) overrides what is displayed, and number marks a numeric column.
// With renderSelection(rows), users can select rows of the current page, and it returns the buttons
// for them. descending reverses the initial order, which is that of the first column.
export function createTable({ caption, columns, noun, empty, renderSelection = null, descending = false }) {
  let rows = [], found = [], shown = [], page = 0, sorted = 0, down = descending, answer = null, wanted = '';
  let selected = new Set(); // row IDs
  const texts = new WeakMap();
  const searchText = row => {
    if (!texts.has(row)) texts.set(row, columns.map(column => column.value(row)).join(' ').toLowerCase());
    return texts.get(row);
  };

  const filter = h('input', { type: 'search', id: 'filter', autocomplete: 'off', spellcheck: 'false' });
  const head = h('tr'), body = h('tbody'), summary = h('span', { class: 'small' });
  const back = h('button', { type: 'button' }, 'Previous'), on = h('button', { type: 'button' }, 'Next');
  const pager = h('nav', { class: 'pager', 'aria-label': `Pagination` }, back, on);
  const selectAll = h('input', { type: 'checkbox', 'aria-label': 'Select all rows on this page' }), selection = h('span', { class: 'actions' });
  const element = h('div', { class: 'list' },
    h('div', { class: 'tools' }, h('label', { for: 'filter' }, 'Find'), filter, summary, selection, pager),
    h('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': caption },
      h('table', {}, h('caption', { class: 'unseen' }, caption), h('thead', {}, head), body)));

  const headers = columns.map((column, i) => {
    const button = h('button', { type: 'button' }, column.name);
    button.addEventListener('click', () => {
      down = sorted === i && !down;
      sorted = i;
      page = 0;
      filterAndSort();
    });
    return h('th', { scope: 'col', class: column.number && 'number' }, button);
  });
  head.append(...(renderSelection ? [h('td', { class: 'select' }, selectAll)] : []), ...headers);
  selectAll.addEventListener('change', () => {
    selected = new Set(selectAll.checked ? shown.map(row => row.id) : []);
    draw();
  });
  body.addEventListener('change', event => {
    const { value: id, checked } = /** @type {HTMLInputElement} */ (event.target);
    if (checked) selected.add(id);
    else selected.delete(id);
    draw();
  });
  filter.addEventListener('input', () => {
    wanted = filter.value.trim().toLowerCase();
    page = 0;
    filterAndSort();
    announce(`${pluralize(found.length, noun)} found`);
  });
  back.addEventListener('click', () => turnPage(-1));
  on.addEventListener('click', () => turnPage(1));

  const turnPage = by => {
    page += by;
    draw();
    announce(summary.textContent);
  };

  const filterAndSort = () => {
    const words = wanted.split(/\s+/).filter(Boolean);
    found = words.length ? rows.filter(row => words.every(word => searchText(row).includes(word))) : rows.slice();
    const { value } = columns[sorted];
    found.sort((a, b) => (down ? -1 : 1) * compare(value(a), value(b)));
    draw();
  };

  const draw = () => {
    page = Math.max(0, Math.min(page, Math.ceil(found.length / PAGE) - 1));
    const from = page * PAGE;
    shown = found.slice(from, from + PAGE);
    // A row that is no longer visible loses its selection, so that no action reaches it unseen.
    const chosen = shown.filter(row => selected.has(row.id));
    selected = new Set(chosen.map(row => row.id));
    selectAll.checked = chosen.length > 0 && chosen.length === shown.length;
    updateChildren(selection, chosen.length > 0 && renderSelection(chosen));
    headers.forEach((cell, i) => {
      if (i === sorted) cell.setAttribute('aria-sort', down ? 'descending' : 'ascending');
      else cell.removeAttribute('aria-sort');
    });
    updateChildren(body, shown.map(row => h('tr', {}, renderSelection && h('td', { class: 'select' },
      h('input', { type: 'checkbox', value: row.id, checked: selected.has(row.id), 'aria-label': `Select ${columns[0].value(row)}` })), columns.map((column, i) =>
      h(i ? 'td' : 'th', { scope: !i && 'row', class: column.number && 'number' }, (column.cell ?? column.value)(row))))),
    !shown.length && h('tr', {}, h('td', { colspan: head.children.length, class: 'empty' }, answer?.whole ? (wanted ? 'No matches.' : empty) : answer?.error ? 'The list is unavailable.' : 'Loading …')));
    const range = found.length > PAGE ? `${formatCount(from + 1)} to ${formatCount(from + shown.length)} of ` : '';
    summary.textContent = range + pluralize(found.length, noun) + (answer?.more ? ' (there are more: the command line lists all)' : '');
    pager.hidden = found.length <= PAGE;
    back.disabled = page === 0;
    on.disabled = from + PAGE >= found.length;
  };

  draw();
  return {
    element,
    update(newest, select = () => true) {
      answer = newest;
      rows = [...newest.rows.values()].filter(select);
      filterAndSort();
    },
  };
}

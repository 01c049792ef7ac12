// A page that consists of a single table.

import { actionButton, hasRole } from './act.js';
import { allProjectsFlag, hasOneProject, listedProject, renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { renderError, shareTarget } from './parts.js';
import { createTable } from './table.js';

/** @typedef {import('./act.js').Action} Action */
/** @typedef {import('./login.js').Session} Session */

// asRows presents a list that is not paginated in the form of one that is.
export const asRows = (list, whole = true) => ({ rows: list, whole });

export const projectColumn = session => !hasOneProject(session) && { name: 'Project', value: row => row.project ?? '' };

export const actionsColumn = cell => ({ name: 'Actions', value: () => '', cell: row => h('span', { class: 'actions' }, cell(row)) });

/**
 * @param {object} spec
 * @param {string} spec.name
 * @param {string} spec.noun what a row is
 * @param {string} spec.empty the text of an empty table
 * @param {string[]} spec.words the equivalent CLI command
 * @param {string[]} [spec.moreWords] the command for the rows that the first one omits
 * @param {(project: string, session: Session) => object[]} spec.calls the calls to watch
 * @param {(project: string, session: Session) => object} [spec.lookup] see live.js
 * @param {(session: Session) => any[]} spec.columns
 * @param {(answers: any[], events: any[]) => object} [spec.source] the rows; by default those of the first call
 * @param {(answers: any[]) => (row: any) => boolean} [spec.select] a filter for the rows
 * @param {(answers: any[], health: any) => any} [spec.notices] shown above the table
 * @param {[Action | Action[], object]} [spec.create] the actions of the heading, and their target
 * @param {Action[]} [spec.bulk] the actions for selected shares
 * @param {(session: Session) => boolean} [spec.isVisible] whether the menu has the page
 * @param {boolean} [spec.hasProjects] whether the command lists one project at a time
 * @param {boolean} [spec.descending]
 * @param {number} [spec.history] the number of past events
 */
export function createListPage({ name, noun, empty, words, moreWords, calls, lookup, columns, source, select, notices, create, bulk, isVisible, hasProjects = true, descending, history }) {
  let rows = null, top = null;
  return {
    isVisible,
    title: () => name,
    subscription(session) {
      const project = listedProject(session), slow = lookup?.(project, session);
      return { calls: calls(project, session), lookup: slow, project, history: history ?? (slow ? 1 : 0) }; // a lookup needs events
    },
    build(main, session) {
      const renderSelection = bulk && hasRole(session, 'member') ? shares => bulk.map(action => actionButton(session, action, shares.map(share => shareTarget(session, share)))) : null;
      rows = createTable({ caption: name, columns: columns(session).filter(Boolean), noun, empty, renderSelection, descending });
      top = h('div', { class: 'problems' });
      main.replaceChildren(h('div', { class: 'heading' }, h('h1', {}, name), create && [create[0]].flat().map(action => actionButton(session, action, create[1])),
        [words, moreWords].map(command => command && renderCommand(...command, ...(hasProjects ? allProjectsFlag(session) : [])))), top, rows.element);
    },
    draw(_, answers, events, __, { health }) {
      updateChildren(top, answers.map(renderError), notices?.(answers, health));
      rows.update({ ...source?.(answers, events) ?? answers[0], error: answers[0]?.error }, select?.(answers));
    },
  };
}

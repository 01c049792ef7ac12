// Renders the CLI command that is equivalent to a view or action, with a button to copy it.

import { h } from './dom.js';

const plain = /^[\w@%+=:,./-]+$/;

export const shellQuote = word => (plain.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

// renderCopyable shows a text with a button that copies it.
export const renderCopyable = (text, what) => h('span', { class: 'command' },
  h('code', {}, text), h('button', { type: 'button', 'data-copy': text, 'aria-label': `Copy ${what}` }, 'Copy'));

// renderCommand shows a cairn command with a button that copies it.
export function renderCommand(...words) {
  const text = ['cairn', ...words.filter(Boolean)].map(word => shellQuote(String(word))).join(' ');
  return renderCopyable(text, `the command ${text}`);
}

// hasOneProject reports whether the user sees a single project.
export const hasOneProject = session => Boolean(session.project) && !session.grants;

// listedProject returns the project of a request that lists everything the user may see.
export const listedProject = session => (hasOneProject(session) ? '' : '*');

// projectFlag returns the CLI arguments that select a project, or none for the user's default project.
export function projectFlag(session, project) {
  return !project || project === (session.project || 'default') ? [] : ['--project', project];
}

// allProjectsFlag returns the CLI arguments that list everything the user may see.
export const allProjectsFlag = session => (hasOneProject(session) ? [] : ['--project', '*']);

// flag returns the CLI arguments for a flag, or none if the value is empty or false.
export const flag = (name, value) => (value === true ? [name] : value ? [name, value] : []);

// The name of an action's target has the form share/docs.
export const kindName = on => on.name.split('/')[0];
export const bareName = on => on.name.split('/')[1];

// shareArg names the target for commands that accept both shares and volumes.
export const shareArg = on => (kindName(on) === 'share' ? bareName(on) : on.name);

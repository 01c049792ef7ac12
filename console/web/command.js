// The command line's way to see or do the same: every page shows it, to copy.

import { h } from './dom.js';

const plain = /^[\w@%+=:,./-]+$/;

const quote = word => (plain.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);

// copyable shows a text with a button that copies it.
export const copyable = (text, what) => h('span', { class: 'command' },
  h('code', {}, text), h('button', { type: 'button', 'data-copy': text, 'aria-label': `Copy ${what}` }, 'Copy'));

// command shows a command of the command line, to copy.
export function command(...words) {
  const text = ['cairn', ...words.filter(Boolean)].map(word => quote(String(word))).join(' ');
  return copyable(text, `the command ${text}`);
}

// hasOneProject reports whether the user sees a single project.
export const hasOneProject = session => Boolean(session.project) && !session.grants;

// inProject is the flag that a command needs for something in the project.
export function inProject(session, project) {
  return !project || project === (session.project || 'default') ? [] : ['--project', project];
}

// everywhere is the flag for lists of everything that the user may see.
export const everywhere = session => (hasOneProject(session) ? [] : ['--project', '*']);

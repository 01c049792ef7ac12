// The page of one directory in a backup: #/backup/REPOSITORY/BACKUP_ID/PATH.

import { hasRole } from './act.js';
import { projectFlag, renderCopyable, shellQuote } from './command.js';
import { h, updateChildren } from './dom.js';
import { createListing, decodePath, encodePath, quotePath, renderCrumbs } from './files.js';
import { formatTime } from './format.js';

/** @typedef {import('./files.js').FileSource} FileSource */
/** @typedef {import('./login.js').Session} Session */
/** @typedef {{repository: string, id: string, share: string, project: string, createdAt: string}} Backup */

/**
 * @param {{repository: string, id: string}} backup
 * @returns {FileSource}
 */
const backupSource = ({ repository, id }) => ({
  call: 'BackupService/ListBackupFiles',
  request: { repository, id },
  directoryURL: path => `#/backup/${repository}/${id}/${encodePath(path)}`,
  downloadURL: path => `download?${new URLSearchParams({ repository, backup: id })}&path=${encodePath(path)}`,
});

/**
 * backupLink returns the backup's ID, with a link to its files if the user can read them.
 * @param {Session} session
 * @param {Backup} backup
 */
export function backupLink(session, backup) {
  if (backup.share.startsWith('volume/') || !hasRole(session, 'member', backup.project)) return backup.id;
  return [backup.id, ' ', h('a', { href: backupSource(backup).directoryURL([]), class: 'small', 'aria-label': `Browse the files of backup ${backup.id}` }, 'Browse')];
}

/**
 * @param {Session} session
 * @param {Backup} backup
 * @param {string[]} path
 */
function renderHeader(session, backup, path) {
  const name = `${backup.share}@${backup.id}`, source = backupSource(backup);
  const words = [backup.repository, name, ...projectFlag(session, backup.project)].map(shellQuote).join(' ');
  const [list, download] = [`cairn backup files ${words} ${quotePath(path)}`, `cairn backup download ${words} ${quotePath([...path, 'FILE'])}`]
    .map(text => renderCopyable(text, `the command ${text}`));
  return [
    h('div', { class: 'heading' }, h('h1', {}, `Files of ${backup.share}`), list),
    h('p', { class: 'small' }, `Backup in ${backup.repository}, created ${formatTime(backup.createdAt)}. Select a file to download it, or run `, download),
    h('nav', { class: 'path', 'aria-label': 'Path' }, h('a', { href: '#/backups' }, 'Backups'), renderCrumbs(source, name, path)),
    h('p', {}, h('a', { href: source.downloadURL(path) }, 'Download this directory as .tar.gz')),
  ];
}

export const title = () => 'Files of a backup';

export const subscription = () => ({ calls: [] });

/**
 * @param {HTMLElement} main
 * @param {Session} session
 */
export function build(main, session) {
  const [, , repository, id = '', ...rest] = location.hash.split('/'), path = decodePath(rest.join('/'));
  const header = h('div', { class: 'problems' }, h('h1', {}, title()));
  main.replaceChildren(header, createListing(backupSource({ repository, id }), path, page => updateChildren(header, ...renderHeader(session, page.backup, path))));
}

// A backup never changes, so the page has no live updates.
export function draw() {}

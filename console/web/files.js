// The page of one directory in a snapshot: #/files/SHARE_ID/SNAPSHOT_ID/PATH.
//
// File names need not be valid UTF-8. They are kept as strings with one character for each byte, as
// atob returns them, and decoded only for display.

import { callAPI, hasRole } from './act.js';
import { projectFlag, renderCopyable, shellQuote } from './command.js';
import { h, updateChildren } from './dom.js';
import { formatCount, formatSize, formatTime } from './format.js';
import { isVolume, renderError, shareLink } from './parts.js';
import { createTable } from './table.js';

// ENTRIES_PER_LOAD is how many entries the page requests before the user has to ask for more.
const ENTRIES_PER_LOAD = 5000;

/** @param {string} byte */
const toHex = byte => byte.charCodeAt(0).toString(16).padStart(2, '0');

/** @param {string} bytes */
const toText = bytes => new TextDecoder('utf-8', { ignoreBOM: true }).decode(Uint8Array.from(bytes, byte => byte.charCodeAt(0)));

/** @param {string[]} path */
export const encodePath = path => path.map(name => name.replace(/[^\w.-]/g, byte => `%${toHex(byte)}`)).join('/');

/** @param {string} text a part of a URL, which browsers keep in ASCII */
export const decodePath = text => text.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16))).split('/').filter(Boolean);

/**
 * quotePath quotes a path for a shell, and writes unprintable bytes as the CLI does.
 * @param {string[]} path
 */
export function quotePath(path) {
  const bytes = `/${path.join('/')}`, text = toText(bytes);
  return /[\p{C}\ufffd]/u.test(text) ? `$'${bytes.replace(/[^ -~]|['\\]/g, byte => `\\x${toHex(byte)}`)}'` : shellQuote(text);
}

/** @typedef {{share: string, snapshot: string, path: string[]}} Directory */

/** @returns {Directory} */
function parseDirectory() {
  const [, , share, snapshot = '', ...path] = location.hash.split('/');
  return { share, snapshot, path: decodePath(path.join('/')) };
}

/**
 * @typedef {object} FileSource a snapshot or a backup
 * @property {string} call the method that lists a directory
 * @property {object} request its request, without the path
 * @property {(path: string[]) => string} directoryURL
 * @property {(path: string[]) => string} downloadURL
 */

/**
 * @param {{share: string, snapshot: string}} ids
 * @returns {FileSource}
 */
const snapshotSource = ({ share, snapshot }) => ({
  call: 'SnapshotService/ListSnapshotFiles',
  request: { share, snapshot },
  directoryURL: path => `#/files/${share}/${snapshot}/${encodePath(path)}`,
  downloadURL: path => `download?${new URLSearchParams({ share, snapshot })}&path=${encodePath(path)}`,
});

// renderName isolates a name, so that its writing direction cannot reorder the text around it.
const renderName = bytes => h('bdi', {}, toText(bytes));

// snapshotLink returns the snapshot's name, with a link to its files if the user can read them.
export function snapshotLink(session, share, snapshot) {
  if (isVolume(share) || snapshot.status !== 'available' || !hasRole(session, 'member', share.project)) return snapshot.name;
  const href = snapshotSource({ share: share.id, snapshot: snapshot.id }).directoryURL([]);
  return [snapshot.name, ' ', h('a', { href, class: 'small', 'aria-label': `Browse the files of ${snapshot.name}` }, 'Browse')];
}

/**
 * @param {FileSource} source
 * @param {string} root the label of the root directory
 * @param {string[]} path
 */
export const renderCrumbs = (source, root, path) => [root, ...path.map(renderName)].map((label, depth) => [' / ',
  h('a', { href: source.directoryURL(path.slice(0, depth)), 'aria-current': depth === path.length && 'page' }, label)]);

/**
 * @param {FileSource} source
 * @param {string[]} path
 */
function createFileTable({ directoryURL, downloadURL }, path) {
  const renderEntry = ({ name, type, linkTarget }) => {
    const entry = [...path, name];
    if (type === 'directory') return h('a', { href: directoryURL(entry) }, renderName(name), '/');
    // The link has no download attribute, so that the browser displays the message of a failure.
    if (type === 'file') return h('a', { href: downloadURL(entry), 'aria-label': `Download ${toText(name)}` }, renderName(name));
    return [renderName(name), linkTarget && [' → ', renderName(atob(linkTarget))]];
  };
  return createTable({
    caption: 'Files', noun: 'item', empty: 'The directory is empty.',
    columns: [
      // The slash sorts directories first.
      { name: 'Name', value: row => (row.type === 'directory' ? '/' : '') + row.text, cell: renderEntry },
      { name: 'Type', value: row => row.type },
      { name: 'Size', value: row => Number(row.size ?? 0), cell: row => row.type === 'file' && formatSize(row.size), number: true },
      { name: 'Modified', value: row => row.modifiedAt, cell: row => h('time', { datetime: row.modifiedAt }, formatTime(row.modifiedAt)) },
    ],
  });
}

/**
 * createListing returns an element that loads and shows a directory. Its source never changes, so
 * the entries need no live updates.
 * @param {FileSource} source
 * @param {string[]} path
 * @param {(page: any) => void} [onPage] receives each response
 */
export function createListing(source, path, onPage) {
  const table = createFileTable(source, path), rows = [];
  const status = h('div', { role: 'status', class: 'problems' }), button = h('button', { type: 'button', hidden: true });
  const element = h('section', { class: 'problems' }, status, h('div', { class: 'actions' }, button), table.element);
  let pageToken = '';

  const load = async () => {
    const goal = rows.length + ENTRIES_PER_LOAD;
    let error;
    button.disabled = true;
    table.update({ rows, whole: false });
    do {
      const response = await callAPI(source.call, { ...source.request, path: btoa(path.join('/')), pageToken });
      if (!element.isConnected) return; // the user has left the page
      if ((error = response.error)) break;
      onPage?.(response.answer);
      rows.push(...(response.answer.files ?? []).map(file => ({ ...file, name: atob(file.name), text: toText(atob(file.name)) })));
      pageToken = response.answer.nextPageToken ?? '';
      table.update({ rows, whole: true });
      updateChildren(status, pageToken && h('p', { class: 'notice' }, `The directory has more entries. The table shows and searches the first ${formatCount(rows.length)}.`));
    } while (pageToken && rows.length < goal);
    if (error) updateChildren(status, renderError({ error }));
    table.element.hidden = Boolean(error) && !rows.length;
    button.textContent = error ? 'Try again' : 'Load more';
    button.hidden = !error && !pageToken;
    button.disabled = false;
  };
  button.addEventListener('click', load);
  load();
  return element;
}

export const title = () => 'Files';

export const subscription = (_, { id }) => ({
  calls: [
    { call: 'ShareService/GetShare', request: { share: id } },
    { call: 'SnapshotService/ListSnapshots', request: { share: id, read: { stale: true } }, fields: ['name', 'created_at'] },
  ],
  resource: `share/${id}`,
});

export function build(main) {
  const directory = parseDirectory();
  main.replaceChildren(h('div', { class: 'problems' }, h('h1', {}, title())), createListing(snapshotSource(directory), directory.path));
}

export function draw(main, [found, snapshots], _, session) {
  const directory = parseDirectory(), share = found.value?.share, snapshot = snapshots.rows.get(directory.snapshot);
  if (!share || !snapshot) {
    return updateChildren(main.firstElementChild, h('h1', {}, title()),
      renderError(found) || renderError(snapshots) || (snapshots.whole && !snapshot && h('p', { class: 'notice' }, 'This snapshot does not exist or was deleted.')),
      share && h('p', {}, shareLink(share)));
  }
  const renderFileCommand = (verb, path) => {
    const words = [share.name, snapshot.name, ...projectFlag(session, share.project)].map(shellQuote);
    const text = `cairn snapshot ${verb} ${words.join(' ')} ${quotePath(path)}`;
    return renderCopyable(text, `the command ${text}`);
  };
  document.title = `${share.name}@${snapshot.name} · Cairn`;
  updateChildren(main.firstElementChild,
    h('div', { class: 'heading' }, h('h1', {}, `Files of ${share.name}`), renderFileCommand('files', directory.path)),
    h('p', { class: 'small' }, `Snapshot ${snapshot.name}, taken ${formatTime(snapshot.createdAt)}. Select a file to download it, or run `, renderFileCommand('download', [...directory.path, 'FILE'])),
    h('nav', { class: 'path', 'aria-label': 'Path' }, shareLink(share), renderCrumbs(snapshotSource(directory), snapshot.name, directory.path)));
}

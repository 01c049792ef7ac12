// The page of the files that the clients of an SMB share have open: #/open/SHARE_ID.

import { actionButton, callAPI, changeEvent, defineActions, hasRole } from './act.js';
import { bareName, renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { formatCount, formatTime } from './format.js';
import { actionsColumn } from './listpage.js';
import { renderError, shareLink, shareTarget } from './parts.js';
import { createTable } from './table.js';

export const actions = defineActions('openFiles', {
  close: {
    minRole: 'member', label: 'Close', call: 'ShareService/CloseOpenFiles',
    title: on => `Close ${on.path} of ${on.user}`,
    about: 'This closes all handles of the user for the file, or for everything in the folder.',
    risk: on => `User ${on.user} loses unsaved changes`,
    request: on => ({ share: on.id, path: on.path, user: on.user }),
    cliArgs: on => ['share', 'close-files', bareName(on), '--path', on.path, '--login', on.user, ...on.flags],
  },
});

// openFilesLink links to the page if the share has one, and the user may open it.
export const openFilesLink = (session, share) => share.protocol === 'smb' && hasRole(session, 'member', share.project) &&
  h('a', { href: `#/open/${share.id}` }, 'Open files');

// createListing loads the files on demand, because each request runs a program on the share's node.
function createListing(session, share) {
  const table = createTable({
    caption: 'Open files', noun: 'file', empty: 'No file is open.',
    columns: [
      { name: 'Path', value: row => row.path, cell: row => h('bdi', {}, row.path) },
      { name: 'User', value: row => row.user },
      { name: 'Client', value: row => row.client ?? '' },
      { name: 'Access', value: row => (row.writable ? 'read and write' : 'read') },
      { name: 'Opened', value: row => row.openedAt ?? '', cell: row => row.openedAt && formatTime(row.openedAt) },
      actionsColumn(({ path, user }) => actionButton(session, actions.close, { ...shareTarget(session, share), path, user })),
    ],
  });
  const status = h('div', { role: 'status', class: 'problems' }), button = h('button', { type: 'button' }, 'Refresh');
  const element = h('section', { class: 'problems' }, status, h('div', { class: 'actions' }, button), table.element);
  const load = async () => {
    const { answer, error } = await callAPI('ShareService/ListOpenFiles', { share: share.id }), rows = answer?.files ?? [];
    table.update({ rows, whole: true });
    table.element.hidden = Boolean(error);
    updateChildren(status, renderError({ error }),
      answer?.total > rows.length && h('p', { class: 'notice' }, `The table has the first ${formatCount(rows.length)} of ${formatCount(answer.total)} files.`));
  };
  const reload = () => (element.isConnected ? load() : document.removeEventListener(changeEvent, reload));
  button.addEventListener('click', load);
  document.addEventListener(changeEvent, reload);
  table.update({ rows: [], whole: false });
  load();
  return element;
}

export const title = () => 'Open files';

export const subscription = (_, { id }) => ({ calls: [{ call: 'ShareService/GetShare', request: { share: id } }], resource: `share/${id}` });

export function build(main) {
  main.replaceChildren(h('div', { class: 'problems' }, h('h1', {}, title())));
}

export function draw(main, [found], _, session) {
  const share = found.value?.share;
  if (!share) return updateChildren(main.firstElementChild, h('h1', {}, title()), renderError(found));
  updateChildren(main.firstElementChild,
    h('div', { class: 'heading' }, h('h1', {}, `Open files of ${share.name}`), renderCommand('share', 'open-files', share.name, ...shareTarget(session, share).flags)),
    h('p', {}, shareLink(share)));
  if (main.children.length === 1) main.append(createListing(session, share));
}

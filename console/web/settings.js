// The protocols and backup repositories that are set once for the cluster, and the configuration that
// is in effect on a node.

import { actionButton, defineActions, hasRole } from './act.js';
import { flag, renderCommand, renderCopyable } from './command.js';
import { h, updateChildren } from './dom.js';
import { formatPairs, nameField, parsePairs } from './fields.js';
import { formatError } from './format.js';
import { actionsColumn, asRows, createListPage } from './listpage.js';
import { renderError, renderHeading, renderTable, statusMark } from './parts.js';

/** @typedef {import('./act.js').Action} Action */
/** @typedef {{node: string, state: string, reason?: string}} NodeState */
/** @typedef {{kind?: string, name: string, values?: Record<string, string>, updatedAt?: string, nodes?: NodeState[]}} Setting */

// protocolNotes has the purpose of each protocol that can be enabled, and an example of a value.
const protocolNotes = {
  nfs: { purpose: 'shares for Linux and macOS', example: 'server=kernel' },
  smb: { purpose: 'shares for Windows, macOS and Linux', example: 'encrypt=true' },
  nbd: { purpose: 'volumes for Linux and QEMU', example: 'listen=0.0.0.0:10810' },
  iscsi: { purpose: 'volumes for iSCSI initiators', example: 'server=lio' },
  nvme: { purpose: 'volumes over NVMe/TCP, with the multipath of Linux', example: 'plain=true' },
  iser: { purpose: 'volumes over RDMA', example: 'listen=0.0.0.0:3261' },
  fc: { purpose: 'volumes over Fibre Channel', example: 'ports=21000024ff314c48' },
};

/**
 * changedValues returns only what the user has changed, which preserves the concurrent changes of
 * others. An empty value restores the default.
 * @param {Setting} setting
 * @param {string} text
 */
function changedValues({ values: old = {} }, text) {
  const values = { ...Object.fromEntries(Object.keys(old).map(key => [key, ''])), ...parsePairs(text) };
  return Object.fromEntries(Object.entries(values).filter(([key, value]) => old[key] !== value));
}

/** @type {Action} */
const enable = {
  minRole: 'admin', label: 'Enable', call: 'SettingService/EnableProtocol',
  title: on => `Enable protocol ${on.name}`,
  about: 'Every node applies this within seconds, unless its own file has the section.',
  fields: on => [{
    name: 'values', label: 'Values', type: 'textarea', value: formatPairs(on.values).join('\n'),
    hint: `one KEY=VALUE on each line, such as ${protocolNotes[on.name].example}; empty: the defaults`,
  }],
  request: (on, { values }) => ({ name: on.name, values: changedValues(on, values) }),
  cliArgs: (on, { values }) => ['protocol', 'enable', on.name, ...formatPairs(changedValues(on, values))],
};

/**
 * @param {Record<string, string>} values of the repository
 * @param {string} emptyPassword what an empty password means
 */
const repositoryFields = ({ repository = '', members }, emptyPassword) => [
  {
    name: 'location', label: 'Location', value: repository, required: true,
    hint: 's3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, or a directory that all nodes have mounted below /mnt, /media, /srv or /var/backups',
  },
  { name: 'password', label: 'Password', type: 'password', autocomplete: 'new-password', hint: `empty: ${emptyPassword}` },
  { name: 'accessKeyId', label: 'Access key ID', hint: 'only for S3' },
  { name: 'secretAccessKey', label: 'Secret access key', type: 'password', autocomplete: 'new-password' },
  { name: 'members', type: 'checkbox', label: 'Members may manage the backups of their projects in it', checked: members === 'true' },
];

// The command reads the secrets itself, so that they reach neither the screen nor a shell's history.
const repositoryArgs = ({ name, location, password, accessKeyId }) => [
  'repository', 'add', name || 'NAME', location || 'LOCATION', ...flag('--password-file', password && 'FILE'), ...flag('--access-key-id', accessKeyId)];

export const actions = defineActions('setting', {
  enable,
  editProtocol: { ...enable, label: 'Edit', title: on => `Edit protocol ${on.name}` },
  disable: {
    minRole: 'admin', label: 'Disable', call: 'SettingService/DisableProtocol',
    title: on => `Disable protocol ${on.name}`,
    about: 'A protocol that a share or volume uses cannot be disabled.',
    request: on => ({ name: on.name }),
    cliArgs: on => ['protocol', 'disable', on.name],
  },
  addRepository: {
    minRole: 'admin', label: 'Add', call: 'SettingService/AddRepository',
    title: () => 'Add a repository',
    about: 'The cluster creates the repository if the location has none.',
    fields: () => [nameField('Name'), ...repositoryFields({}, 'the cluster generates one')],
    request: (_, values) => ({ ...values, members: values.members || undefined }),
    cliArgs: (_, values) => [...repositoryArgs(values), ...flag('--members', values.members)],
    after: ({ password }) => password && [
      h('p', {}, 'Store this password outside the cluster. Without it, the backups cannot be read after the loss of the cluster:'), renderCopyable(password, 'the password')],
  },
  editRepository: {
    minRole: 'admin', label: 'Edit', call: 'SettingService/AddRepository',
    title: on => `Edit repository ${on.name}`,
    about: 'An empty access key stays unchanged.',
    fields: on => [...repositoryFields(on.values, 'unchanged'), { name: 'relocate', type: 'checkbox', label: 'Allow another location. No backups are moved' }],
    request: (on, values) => ({ ...values, name: on.name }),
    cliArgs: (on, values) => [...repositoryArgs({ ...values, name: on.name }), `--members=${values.members}`, ...flag('--relocate', values.relocate)],
  },
  removeRepository: {
    minRole: 'admin', label: 'Remove', call: 'SettingService/RemoveRepository',
    title: on => `Remove repository ${on.name}`,
    about: 'A repository that a schedule uses cannot be removed.',
    risk: on => `The backups stay at ${on.values.repository}, but reading them will need the repository’s password`,
    request: on => ({ name: on.name }),
    cliArgs: on => ['repository', 'remove', on.name],
  },
});

const stateMarks = {
  applied: ['good', 'applied'], file: ['good', 'set in its file'], off: ['off', 'off'], pending: ['busy', 'pending'], waiting: ['busy', 'waiting'],
};

/** @param {NodeState} state */
const renderState = ({ state, reason }) => [statusMark(...(stateMarks[state] ?? ['bad', state])), reason && h('p', { class: 'small' }, formatError(reason))];

/**
 * configLink links to the configuration of a node, which only administrators may read.
 * @param {import('./login.js').Session} session
 * @param {string} node
 */
export const configLink = (session, node, text = node) => hasRole(session, 'admin') && h('a', { href: `#/config/${encodeURIComponent(node)}` }, text);

const nodesColumn = session => ({
  name: 'Nodes', value: row => (row.nodes ?? []).map(({ node, state }) => `${node} ${state}`).join(' '),
  cell: row => (row.nodes ? h('ul', { class: 'roles' }, row.nodes.map(state => h('li', {}, configLink(session, state.node) || state.node, ' ', renderState(state)))) : statusMark('off', 'off')),
});

const settingsCall = { call: 'SettingService/ListSettings', request: { read: { stale: true } } };

/** @returns {Setting[]} */
const settingsOf = (answer, kind) => (answer.value?.settings ?? []).filter(setting => setting.kind === kind);

// A setting without updatedAt is only in the files of nodes, which the cluster cannot change.
const renderButtons = (session, { name, values, updatedAt }, ofCluster, otherwise) => (updatedAt ? ofCluster : otherwise).map(action => actionButton(session, action, { name, values }));

const listSpec = { hasProjects: false, isVisible: session => !session.project && hasRole(session, 'operator'), calls: () => [settingsCall] };

export const protocols = createListPage({
  ...listSpec, name: 'Protocols', noun: 'protocol', words: ['protocol', 'list'], empty: '',
  notices: () => h('p', { class: 'small' }, 'WebDAV is always enabled.'),
  source: ([answer]) => asRows(answer.value ? Object.keys(protocolNotes).map(name => settingsOf(answer, 'protocol').find(one => one.name === name) ?? { name }) : [], Boolean(answer.value)),
  columns: session => [
    { name: 'Name', value: row => row.name, cell: row => [row.name, h('p', { class: 'small' }, protocolNotes[row.name].purpose)] },
    { name: 'Values', value: row => formatPairs(row.values).join(' ') },
    nodesColumn(session),
    hasRole(session, 'admin') && actionsColumn(row => renderButtons(session, row, [actions.editProtocol, actions.disable], [actions.enable])),
  ],
});

export const repositories = createListPage({
  ...listSpec, name: 'Repositories', noun: 'item', words: ['repository', 'list'], empty: 'There is no repository for backups yet.', create: [actions.addRepository, {}],
  source: ([answer]) => asRows(settingsOf(answer, 'repository'), Boolean(answer.value)),
  columns: session => [
    { name: 'Name', value: row => row.name },
    { name: 'Location', value: row => row.values?.repository ?? 'in the files of the nodes' },
    { name: 'Open to members', value: row => (row.updatedAt ? (row.values?.members === 'true' ? 'yes' : 'no') : '') },
    nodesColumn(session),
    hasRole(session, 'admin') && actionsColumn(row => renderButtons(session, row, [actions.editRepository, actions.removeRepository], [])),
  ],
});

export const config = {
  title: ({ id }) => `Configuration of ${id}`,
  subscription: (_, { id }) => ({ calls: [{ call: 'SettingService/GetNodeConfig', request: { node: id, read: { stale: true } } }, settingsCall] }),
  draw(main, [found, listed], _, __, at) {
    const states = (listed.value?.settings ?? []).flatMap(({ kind, name, nodes = [] }) => nodes.filter(state => state.node === at.id).map(state => [`${kind} ${name}`, renderState(state)]));
    updateChildren(main,
      h('div', { class: 'heading' }, h('h1', {}, config.title(at)), renderCommand('config', 'show', '--node', at.id)),
      h('div', { class: 'problems' }, renderError(found), renderError(listed)),
      h('section', {}, states.length > 0 && [renderHeading('Protocols and repositories'), renderTable('Protocols and repositories', ['Name', 'State'], states)]),
      h('section', {}, found.value
        ? [renderHeading('Values in effect'), renderTable('Values in effect', ['Key', 'Value', 'Source'], (found.value.values ?? []).map(({ key, value, source }) => [key, value, source]))]
        : !found.error && h('p', { class: 'empty' }, 'Loading …')));
  },
};

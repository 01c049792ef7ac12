// Users with their roles and passwords, and API tokens.

import { actionButton, defineActions, hasRole } from './act.js';
import { flag, renderCopyable } from './command.js';
import { h } from './dom.js';
import { asOptions, nameField } from './fields.js';
import { formatTime } from './format.js';
import { actionsColumn, asRows, createListPage } from './listpage.js';
import { listAll } from './lookup.js';
import { statusMark } from './parts.js';

const passwordField = (label, more = {}) => ({ name: 'password', type: 'password', label, autocomplete: 'new-password', minlength: 8, required: true, ...more });
const describeRole = ({ role, project }) => (project ? `${role} of ${project}` : role);
const projectNames = async () => asOptions((await listAll('ProjectService/ListProjects', {}, 'projects')).map(project => project.name));

export const actions = defineActions('user', {
  create: {
    minRole: 'admin', label: 'Add', call: 'AccountService/CreateAccount',
    title: () => 'Add a user',
    about: 'The user can log in as soon as it has a role. For a certificate, run cairn user create.',
    fields: () => [nameField('Name'), passwordField('Password', { required: false, hint: 'empty: the user can only use API tokens' })],
    request: (_, { name, password }) => ({ user: { displayName: name }, password }),
    cliArgs: (_, { name }) => ['user', 'add', name || 'NAME'],
  },
  setPassword: {
    minRole: 'admin', label: 'Set the password', call: 'AccountService/UpdateAccount',
    title: on => `Set the password of ${on.user}`,
    about: 'The sessions of the old password end, also those on SMB shares.',
    fields: () => [passwordField('New password', { autofocus: true })],
    request: (on, { password }) => ({ user: on.user, password }),
    cliArgs: on => ['user', 'password', on.user],
  },
  changePassword: {
    minRole: 'reader', label: 'Change password', call: 'AccountService/SetPassword',
    title: () => 'Change password',
    about: 'You then log in again, here and at the SMB shares that have this password.',
    fields: () => [passwordField('Current password', { name: 'oldPassword', autocomplete: 'current-password', minlength: null, autofocus: true }), passwordField('New password')],
    request: (_, { oldPassword, password }) => ({ oldPassword, password }),
  },
  grant: {
    minRole: 'admin', label: 'Grant a role', call: 'RoleService/GrantRole',
    title: on => `Grant a role to ${on.user}`,
    fields: async () => [
      { name: 'project', label: 'Project', options: await projectNames(), required: true, autofocus: true },
      { name: 'role', label: 'Role', options: [['member', 'member: creates and changes resources'], ['reader', 'reader: changes nothing here, and uses the shares that admit it']] },
    ],
    request: (on, { project, role }) => ({ grant: { user: on.user, project, role } }),
    cliArgs: (on, { project, role }) => ['user', 'grant', on.user, project, role],
  },
  revoke: {
    minRole: 'admin', label: 'Revoke', call: 'RoleService/RevokeRole',
    title: on => `Revoke the roles of ${on.user} in ${on.grant.project}`,
    about: 'The user’s API tokens for that project are deleted.',
    request: on => ({ grant: on.grant }),
    cliArgs: on => ['user', 'revoke', on.user, on.grant.project],
  },
  makeAdmin: {
    minRole: 'admin', label: 'Make admin', call: 'AccountService/AssignRole',
    title: on => `Make admin: ${on.user}`,
    risk: on => `${on.user} will be able to read and change everything`,
    request: on => ({ grant: { user: on.user, role: 'admin' } }),
    cliArgs: on => ['user', 'set', on.user, '--role', 'admin'],
  },
  unassign: {
    minRole: 'admin', label: 'Revoke', call: 'AccountService/UnassignRole',
    title: on => `Revoke the role ${on.grant.role} of ${on.user}`,
    request: on => ({ grant: on.grant }),
  },
  disable: {
    minRole: 'admin', label: 'Disable', call: 'AccountService/UpdateAccount',
    title: on => `Disable user ${on.user}`,
    about: 'The user’s certificate, password, SMB sessions and API tokens stop working until you enable the user.',
    request: on => ({ user: on.user, disabled: true }),
    cliArgs: on => ['user', 'disable', on.user],
  },
  enable: {
    minRole: 'admin', label: 'Enable', call: 'AccountService/UpdateAccount',
    title: on => `Enable user ${on.user}`,
    request: on => ({ user: on.user, disabled: false }),
    cliArgs: on => ['user', 'enable', on.user],
  },
  delete: {
    minRole: 'admin', label: 'Delete', call: 'UserService/DeleteUser',
    title: on => `Delete user ${on.user}`,
    risk: on => `The certificate, the password and the API tokens of ${on.user} will stop working`,
    request: on => ({ name: on.user }),
    cliArgs: on => ['user', 'delete', on.user],
  },
  createToken: {
    minRole: 'reader', label: 'Create', call: 'TokenService/CreateToken',
    title: () => 'Create an API token',
    fields: async (_, session) => [
      nameField('Name'),
      { name: 'days', label: 'Valid for, in days', type: 'number', min: 1, max: 3650, value: 90, required: true },
      { name: 'role', label: 'Highest role', options: [['', 'that of the user'], ...asOptions(['reader', 'member', 'operator'].filter(role => hasRole(session, role)))] },
      { name: 'project', label: 'Project', options: [['', 'all of the user'], ...await projectNames()] },
      hasRole(session, 'admin') && { name: 'user', label: 'User', hint: 'empty: you' },
    ],
    request: (_, { days, ...token }) => ({ token, ttlSeconds: String(days * 86400) }),
    cliArgs: (_, { name, days, role, project, user }) => ['user', 'token', 'create', name || 'NAME', '--ttl', `${days}d`, ...flag('--role', role), ...flag('--project', project), ...flag('--user', user)],
    after: ({ secret }) => [h('p', {}, 'The token is shown only once:'), renderCopyable(secret, 'the token')],
  },
  deleteToken: {
    minRole: 'reader', label: 'Delete', call: 'TokenService/DeleteToken',
    title: on => `Delete token ${on.token} of ${on.user}`,
    risk: () => 'Programs that use the token will lose access',
    request: on => ({ name: on.id, user: on.user }),
    cliArgs: (on, _, session) => ['user', 'token', 'delete', on.token, ...flag('--user', on.user !== session.user && on.user)],
  },
});

const renderExpiry = at => (Date.parse(at) < Date.now() ? statusMark('bad', `expired ${formatTime(at)}`) : formatTime(at));

// The role in a user's certificate cannot be revoked.
function renderRoles(session, { name, roles = [], certificate }) {
  const isInCertificate = ({ role, project }) => certificate?.role === role && certificate.project === project;
  return h('ul', { class: 'roles' }, roles.map(grant => h('li', {}, describeRole(grant), ' ',
    !isInCertificate(grant) && actionButton(session, grant.project ? actions.revoke : actions.unassign, { user: name, grant }))));
}

function renderUserButtons(session, { name, roles = [], disabled, certificate }) {
  const isAdmin = roles.some(grant => grant.role === 'admin'), isSelf = name === session.user;
  return [
    !isAdmin && actions.grant, !isAdmin && !certificate && actions.makeAdmin, actions.setPassword, !isSelf && (disabled ? actions.enable : actions.disable), !isSelf && actions.delete,
  ].map(action => action && actionButton(session, action, { user: name }));
}

const describeLogin = ({ hasPassword, certificate }) => [hasPassword && 'password', certificate && 'certificate'].filter(Boolean).join(', ') || 'none';

export const users = createListPage({
  name: 'Users', noun: 'user', words: ['user', 'list'], moreWords: ['user', 'roles', '*'], empty: 'There is no user.', hasProjects: false, create: [actions.create, {}], isVisible: session => hasRole(session, 'admin'),
  calls: () => [{ call: 'AccountService/ListAccounts', request: { read: { stale: true } }, key: ['name'] }, { call: 'UserService/ListUsers', request: { read: { stale: true } } }],
  source([accounts, { value }]) {
    const certificates = new Map((value?.users ?? []).filter(user => user.expiresAt).map(user => [user.name, user]));
    return asRows([...accounts.rows.values()].map(account => ({ ...account, certificate: certificates.get(account.name) })), accounts.whole);
  },
  columns: session => [
    {
      name: 'Name', value: row => `${row.displayName} ${row.name}`,
      cell: row => [row.displayName, row.disabled && [' ', statusMark('off', 'disabled')], row.displayName !== row.name && h('p', { class: 'small' }, row.name)],
    },
    { name: 'Roles', value: row => (row.roles ?? []).map(describeRole).join(', '), cell: row => renderRoles(session, row) },
    { name: 'Login', value: describeLogin },
    { name: 'Certificate expires', value: row => row.certificate?.expiresAt ?? '', cell: row => row.certificate && renderExpiry(row.certificate.expiresAt) },
    actionsColumn(row => renderUserButtons(session, row)),
  ],
});

export const tokens = createListPage({
  name: 'API tokens', noun: 'token', words: ['user', 'token', 'list'], empty: 'There is no API token yet.', hasProjects: false, create: [actions.createToken, {}],
  isVisible: session => session.method !== 'oidc' || hasRole(session, 'admin'), // users of OpenID Connect cannot own tokens
  calls: (_, session) => [{ call: 'TokenService/ListTokens', request: { user: hasRole(session, 'admin') ? '*' : '', read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name },
    hasRole(session, 'admin') && { name: 'User', value: row => row.user },
    { name: 'Highest role', value: row => row.role },
    { name: 'Project', value: row => row.project ?? 'all of the user' },
    { name: 'Created', value: row => row.createdAt, cell: row => formatTime(row.createdAt) },
    { name: 'Expires', value: row => row.expiresAt, cell: row => renderExpiry(row.expiresAt) },
    actionsColumn(row => actionButton(session, actions.deleteToken, { id: row.id, token: row.name, user: row.user })),
  ],
});

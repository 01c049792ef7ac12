// The targets to which the cluster sends the changes of its health.

import { actionButton, defineActions, hasRole } from './act.js';
import { flag, renderCopyable } from './command.js';
import { h } from './dom.js';
import { nameField } from './fields.js';
import { actionsColumn, asRows, createListPage } from './listpage.js';
import { statusMark } from './parts.js';

/** @param {string} text */
const splitAddresses = text => text.split(/[\s,]+/).filter(Boolean);

const replaces = 'It replaces an alert with the same name.';

/** @param {{signingSecret?: string}} response */
const renderAdded = ({ signingSecret }) => [
  h('p', {}, 'The alert is stored. Check it with Test in its row.'),
  signingSecret && [h('p', {}, 'The receiver can verify the requests with this secret:'), renderCopyable(signingSecret, 'the secret')]];

/**
 * @param {'webhook' | 'heartbeat'} kind
 * @param {string} about
 * @returns {import('./act.js').Action}
 */
const addURL = (kind, about) => ({
  minRole: 'admin', label: `Add a ${kind}`, call: 'AlertService/AddAlert', about: `${about} ${replaces}`,
  title: () => `Add a ${kind}`,
  fields: () => [nameField('Name'), { name: 'url', label: 'URL', required: true }],
  request: (_, { name, url }) => ({ name, [`${kind}Url`]: url }),
  cliArgs: (_, { name, url }) => ['alert', 'add', name || 'NAME', `--${kind}`, url || 'URL'],
  after: renderAdded,
});

export const actions = defineActions('alert', {
  addMail: {
    minRole: 'admin', label: 'Add mail', call: 'AlertService/AddAlert',
    title: () => 'Add mail',
    about: `The cluster sends a mail when a problem starts, and one when it ends. ${replaces}`,
    fields: () => [
      nameField('Name'),
      { name: 'to', label: 'Recipients', required: true, hint: 'addresses, separated by commas' },
      { name: 'server', label: 'SMTP server', required: true, hint: 'HOST or HOST:PORT' },
      { name: 'tls', label: 'Encryption', options: [['', 'implicit TLS on port 465, otherwise STARTTLS'], ['starttls', 'STARTTLS'], ['implicit', 'implicit TLS'], ['none', 'none']] },
      { name: 'user', label: 'User', hint: 'empty: no login' },
      { name: 'password', label: 'Password', type: 'password', autocomplete: 'new-password' },
      { name: 'ehlo', label: 'Name in the greeting', hint: 'empty: the node’s host name if it has a domain, otherwise its address' },
      { name: 'from', label: 'Sender', hint: 'empty: the user if that is an address, otherwise the first recipient' },
    ],
    request: (_, { name, password, to, server, tls, user, from, ehlo }) => ({ name, password, mail: { to: splitAddresses(to), server, tls, user, from, ehlo } }),
    cliArgs: (_, { name, to, server, tls, user, from, ehlo }) => [
      'alert', 'add', name || 'NAME', '--mail', splitAddresses(to).join(',') || 'ADDRESS', '--smtp', server || 'HOST',
      ...flag('--tls', tls), ...flag('--user', user), ...flag('--from', from), ...flag('--ehlo', ehlo)],
    after: renderAdded,
  },
  addWebhook: addURL('webhook', 'The cluster posts JSON when a problem starts, and when it ends.'),
  addChat: {
    minRole: 'admin', label: 'Add Slack, Teams or ntfy', call: 'AlertService/AddAlert',
    title: () => 'Add Slack, Teams or ntfy',
    about: `The cluster posts a message when a problem starts, and one when it ends. ${replaces}`,
    fields: () => [
      nameField('Name'),
      { name: 'format', label: 'Service', options: [['slack', 'Slack: an incoming webhook'], ['teams', 'Teams: a webhook of Workflows'], ['ntfy', 'ntfy: a topic']] },
      { name: 'url', label: 'URL', required: true, type: 'password', autocomplete: 'new-password', hint: 'is secret, and is not shown again' },
    ],
    request: (_, { name, format, url }) => ({ name, format, webhookUrl: url }),
    cliArgs: (_, { name, format }) => ['alert', 'add', name || 'NAME', '--webhook-file', 'FILE', ...flag('--format', format)],
    after: renderAdded,
  },
  addHeartbeat: addURL('heartbeat', 'The cluster requests the URL every minute, so that an outside monitor notices the loss of all nodes.'),
  test: {
    minRole: 'admin', label: 'Test', call: 'AlertService/TestAlert',
    title: on => `Test alert ${on.name}`,
    request: on => ({ name: on.name }),
    cliArgs: on => ['alert', 'test', on.name],
    after: () => h('p', {}, 'The server accepted the test. Check that it has arrived.'),
  },
  remove: {
    minRole: 'admin', label: 'Remove', call: 'AlertService/RemoveAlert',
    title: on => `Remove alert ${on.name}`,
    request: on => ({ name: on.name }),
    cliArgs: on => ['alert', 'remove', on.name],
  },
});

/** @param {{failures?: string[]}} alert */
const renderState = ({ failures = [] }) => (failures.length ? [statusMark('bad', 'failing'), failures.map(text => h('p', { class: 'small' }, text))] : statusMark('good', 'active'));

export const list = createListPage({
  name: 'Alerts', noun: 'alert', words: ['alert', 'list'], empty: 'There is no alert yet.', hasProjects: false,
  isVisible: session => !session.project && hasRole(session, 'operator'),
  create: [[actions.addMail, actions.addChat, actions.addWebhook, actions.addHeartbeat], {}],
  calls: () => [{ call: 'AlertService/ListAlerts', request: { read: { stale: true } } }],
  source: ([answer]) => asRows(answer.value?.alerts ?? [], Boolean(answer.value)),
  columns: session => [
    { name: 'Name', value: row => row.name },
    { name: 'Kind', value: row => row.format || row.kind },
    { name: 'Server', value: row => row.mail?.server ?? row.host },
    { name: 'Recipients', value: row => (row.mail?.to ?? []).join(', ') },
    { name: 'State', value: row => (row.failures?.length ? 'failing' : 'active'), cell: renderState },
    hasRole(session, 'admin') && actionsColumn(({ name }) => [actions.test, actions.remove].map(action => actionButton(session, action, { name }))),
  ],
});

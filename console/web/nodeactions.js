// The actions that add, drain, replace, retire and remove nodes.

import { defineActions, renderNotes } from './act.js';
import { flag, renderCopyable } from './command.js';
import { h } from './dom.js';
import { nameField } from './fields.js';
import { formatTime } from './format.js';
import { callOrThrow } from './lookup.js';
import { renderLines } from './parts.js';

const needsCertificate = 'A login with a password is not enough for that: log in with your certificate, or with the link of cairn user login.';

const dryRun = { mutation: { dryRun: true } };

/**
 * @param {{token: string, expiresAt: string}} answer
 * @param {{witness?: boolean}} [replaced] the node that the machine replaces
 */
const renderJoinCommand = ({ token, expiresAt }, replaced) => [
  h('p', {}, replaced && !replaced.witness ? 'Install Cairn on the machine with its old configuration, and mount its pools.' : 'Install Cairn on the machine.',
    ` Then run this there as root. It contains a secret, and works once, until ${formatTime(expiresAt)}:`),
  renderCopyable(`cairn node join ${token}${replaced?.witness ? ' --witness' : ''} --start`, 'the command that joins the machine'),
];

/** @param {{staying?: string[]}} answer */
const renderUnmovable = ({ staying }) => renderLines('fault', 'These stay on the node until another pool can take them:', staying);

/**
 * renderRetirement shows what a retirement of a node or pool still has to move.
 * @param {{shares?: string[]}} answer
 */
export const renderRetirement = ({ shares }) => renderLines('notice', 'These move to other pools:', shares) || h('p', {}, 'It has no replicas.');

export const actions = defineActions('node', {
  add: {
    minRole: 'admin', label: 'Add a node', call: 'NodeService/CreateNodeToken',
    title: () => 'Add a node',
    about: `You get the command that joins a machine to the cluster. ${needsCertificate}`,
    fields: () => [nameField('Name', { required: false, hint: 'empty: the machine chooses it' })],
    request: (_, { name }) => ({ name }),
    cliArgs: (_, { name }) => ['node', 'token', 'create', ...flag('--name', name)],
    after: answer => renderJoinCommand(answer),
  },
  replace: {
    minRole: 'admin', label: 'Replace', call: 'NodeService/CreateNodeToken',
    title: on => `Replace node ${on.node}`,
    about: `Use this if the node has lost its system disk, but not its pools. You get the command that joins the new system as the same node. ${needsCertificate}`,
    risk: on => `${on.node} will be declared lost, and must never start with its old data directory`,
    request: on => ({ name: on.node, rejoin: true }),
    cliArgs: on => ['node', 'token', 'create', '--name', on.node, '--rejoin'],
    after: renderJoinCommand,
  },
  drain: {
    minRole: 'operator', label: 'Drain', call: 'NodeService/DrainNode', warnsFirst: true,
    title: on => `Drain node ${on.node}`,
    about: 'Other nodes take over its shares and volumes. The node gets no new replicas.',
    request: on => ({ node: on.node }),
    cliArgs: on => ['node', 'drain', on.node],
    preview: renderUnmovable,
    after: renderUnmovable,
  },
  undrain: {
    minRole: 'operator', label: 'Stop draining', call: 'NodeService/DrainNode',
    title: on => `Stop draining node ${on.node}`,
    about: 'The node gets new replicas again. This also ends a retirement.',
    request: on => ({ node: on.node, undo: true }),
    cliArgs: on => ['node', 'drain', on.node, '--undo'],
  },
  retire: {
    minRole: 'admin', label: 'Retire', call: 'NodeService/DrainNode', warnsFirst: true,
    title: on => `Retire node ${on.node}`,
    about: 'All replicas move to other nodes, without a loss of redundancy. When the node is empty, this page offers to remove it.',
    request: on => ({ node: on.node, retire: true }),
    cliArgs: on => ['node', 'retire', on.node],
    preview: renderRetirement,
  },
  remove: {
    minRole: 'admin', label: 'Remove', call: 'NodeService/RemoveNode',
    title: on => `Remove node ${on.node}`,
    about: 'The node leaves the cluster, and its server stops. The data on its disks does not change.',
    async prepare({ node, force, isRetiring }) {
      // Clients may still use a node that has no replicas.
      const { staying } = isRetiring && !force ? await callOrThrow('NodeService/DrainNode', { node, retire: true, ...dryRun }) : {};
      if (staying) throw new Error(`Node ${node} is still in use: ${staying.join('; ')}`);
      const answer = await callOrThrow('NodeService/RemoveNode', { node, force, ...dryRun });
      return [renderLines('fault', 'These have no other replica, and will be lost:', answer.lostShares), ...renderNotes(answer)];
    },
    risk: on => (on.force ? `The cluster will forget the replicas on ${on.node}, and lose the shares and volumes that have no other` : `${on.node} will need a new token to join again`),
    request: ({ node, force }) => ({ node, force }),
    cliArgs: on => ['node', 'remove', on.node, ...flag('--force', on.force)],
    after: ({ lostShares }) => [h('p', {}, 'The node was removed. ', h('a', { href: '#/cluster' }, 'Back to the cluster')), renderLines('fault', 'These are lost:', lostShares)],
  },
});

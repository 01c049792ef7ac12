// The actions of all pages. Each defines its minimum role, its API call and request, and the
// arguments of the equivalent CLI command.

import { callAPI } from './act.js';
import { renderCopyable, hasOneProject, projectFlag } from './command.js';
import { h } from './dom.js';

const units = { MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };
const kindName = on => on.name.split('/')[0]; // on.name has the form share/docs
const bareName = on => on.name.split('/')[1];
const shareArg = on => (kindName(on) === 'volume' ? on.name : bareName(on)); // for commands that accept both shares and volumes

const sizeInBytes = ({ amount, unit }) => String(Number(amount) * units[unit]);

// renderPlacement shows the result of `cairn placement explain`, best pool first.
async function renderPlacement(_, values, on) {
  const { answer } = await callAPI('ClusterService/ExplainPlacement', { size: sizeInBytes(values), type: values.type || (on.noun === 'volume' ? 'volume' : '') });
  return answer && h('table', {}, h('caption', { class: 'unseen' }, 'Pools'),
    h('thead', {}, h('tr', {}, ['Pool', 'Fits', 'Score', 'Why'].map(name => h('th', { scope: 'col' }, name)))),
    h('tbody', {}, (answer.verdicts ?? []).slice(0, 20).map(one => h('tr', {},
      h('th', { scope: 'row' }, one.pool), h('td', {}, one.accepted ? 'yes' : 'no'), h('td', { class: 'number' }, one.accepted ? (one.score ?? 0).toFixed(2) : ''),
      h('td', {}, one.reason || one.note || (one.pool === answer.chosen ? 'best pool' : ''))))));
}

export const actions = {
  create: {
    minRole: 'member', label: 'Create', call: 'ShareService/CreateShare',
    title: on => `Create a ${on.noun}`,
    fields: (_, session) => [
      { name: 'name', label: 'Name', required: true, pattern: '[\\w.\\-]+', autofocus: true },
      { name: 'amount', label: 'Size', type: 'number', min: 1, value: 10, required: true },
      { name: 'unit', label: 'Unit', value: 'GiB', options: Object.keys(units).map(unit => [unit, unit]) },
      { name: 'type', label: 'Type', hint: 'leave empty for the default type' },
      { name: 'replicas', label: 'Replicas', type: 'number', min: 1, max: 9, value: 1, required: true, hint: 'more than one needs a type with replication' },
      ...(hasOneProject(session) ? [] : [{ name: 'project', label: 'Project', hint: `empty: ${session.project || 'default'}` }]),
    ],
    request: (on, values) => ({
      name: values.name, size: sizeInBytes(values), type: values.type, replicas: Number(values.replicas), project: values.project ?? '', format: on.noun === 'volume' ? 'block' : '',
    }),
    cliArgs: (on, { name, amount, unit, type, replicas, project }, session) => [
      on.noun, 'create', name || 'NAME', '--size', `${amount}${unit}`, ...(type ? ['--type', type] : []), ...(replicas > 1 ? ['--replicas', replicas] : []), ...projectFlag(session, project)],
    preview: renderPlacement,
  },
  scrub: {
    minRole: 'member', label: 'Scrub', call: 'VolumeService/ScrubVolume',
    title: on => `Compare and repair the replicas of ${on.name}`,
    request: on => ({ volume: on.id }),
    cliArgs: on => ['volume', 'scrub', bareName(on), ...on.flags],
  },
  snapshot: {
    minRole: 'member', label: 'Take a snapshot', call: 'SnapshotService/CreateSnapshot',
    title: on => `Take a snapshot of ${on.name}`,
    fields: () => [{ name: 'name', label: 'Name', required: true, pattern: '[\\w.\\-]+', autofocus: true }],
    request: (on, { name }) => ({ share: on.id, name }),
    cliArgs: (on, { name }) => ['snapshot', 'create', shareArg(on), name || 'NAME', ...on.flags],
  },
  revert: {
    minRole: 'member', label: 'Revert', call: 'ShareService/RevertShare',
    title: on => `Revert ${on.name} to ${on.snapshot}`,
    about: 'Clients have no access during the revert. Newer snapshots are retained. If a ZFS pool would have to delete them, use the command below.',
    risk: on => `${on.name} will lose all changes since snapshot ${on.snapshot}`,
    request: on => ({ share: on.id, snapshot: on.snapshot }),
    cliArgs: on => [kindName(on), 'revert', bareName(on), on.snapshot, ...on.flags],
  },
  promote: {
    minRole: 'operator', label: 'Promote', call: 'ReplicaService/PromoteShare',
    title: on => `Promote the replica of ${on.name} on ${on.node}`,
    about: 'Nothing is lost. Clients cannot write for about a second.',
    request: on => ({ share: on.id, replica: on.node }),
    cliArgs: on => ['share', 'promote', shareArg(on), '--to', on.node, ...on.flags],
  },
  move: {
    minRole: 'operator', label: 'Move', call: 'ShareService/MoveShare',
    title: on => `Move ${on.name} to another pool`,
    about: 'Clients keep working. When the new replica is complete it takes over, which pauses them for about a second.',
    fields: () => [
      { name: 'pool', label: 'To', hint: 'NODE/POOL; empty: the cluster chooses', pattern: '[^/]+/[^/]+', autofocus: true },
      { name: 'hold', type: 'checkbox', label: 'Wait for a manual cutover' },
    ],
    request: (on, { pool, hold }) => ({ share: on.id, pool, hold }),
    cliArgs: (on, { pool, hold }) => [kindName(on), 'move', bareName(on), ...(pool ? ['--to', pool] : []), ...(hold ? ['--cut-over', 'manual'] : []), ...on.flags],
    preview: answer => h('p', {}, `It would go to ${answer.pool}${answer.why ? `: ${answer.why}` : ''}.`),
  },
  cutOver: {
    minRole: 'operator', label: 'Cut over', call: 'ShareService/CutOverShare',
    title: on => `Cut over ${on.name} to its new replica`,
    request: on => ({ share: on.id }),
    cliArgs: on => [kindName(on), 'move', bareName(on), '--cut-over', ...on.flags],
    preview: answer => Number(answer.pauseMs ?? 0) > 0 && h('p', {}, `Clients would wait for about ${Math.max(1, Math.round(answer.pauseMs / 1000))} s.`),
  },
  allow: {
    minRole: 'member', label: 'Allow', call: 'AccessService/AllowAccess',
    title: on => `Allow access to ${on.name}`,
    fields: () => [
      { name: 'kind', label: 'Kind', options: [['ip', 'address or network'], ['user', 'user with a password'], ['cert', 'certificate'], ['domain', 'user or group of a domain']] },
      { name: 'who', label: 'Who', required: true, autofocus: true, hint: 'such as 10.1.0.0/16, or a name' },
      { name: 'level', label: 'Access', options: [['rw', 'read and write'], ['ro', 'read']] },
    ],
    request: (on, { kind, who, level }) => ({ target: { share: on.id }, kind, who, level }),
    cliArgs: (on, { kind, who, level }) => ['access', 'allow', bareName(on), kind, who || 'WHO', level, ...on.flags],
    after: ({ rule, password }) => password && [
      h('p', {}, `The password of ${rule.who}. It is shown only once:`), renderCopyable(password.password, 'the password')],
  },
  deny: {
    minRole: 'member', label: 'Deny', call: 'AccessService/DenyAccess',
    title: on => `Deny ${on.kind} ${on.who} access to ${on.name}`,
    request: on => ({ target: { share: on.id }, rule: on.rule }),
    cliArgs: on => ['access', 'deny', bareName(on), on.kind, on.who, ...on.flags],
  },
  drain: {
    minRole: 'operator', label: 'Drain', call: 'NodeService/DrainNode',
    title: on => `Drain node ${on.node}`,
    about: 'Other nodes take over its shares and volumes. The node gets no new replicas.',
    request: on => ({ node: on.node }),
    cliArgs: on => ['node', 'drain', on.node],
    preview: renderUnmovable,
    after: answer => renderUnmovable(answer),
  },
  undrain: {
    minRole: 'operator', label: 'Stop draining', call: 'NodeService/DrainNode',
    title: on => `Stop draining node ${on.node}`,
    about: 'The node gets new replicas again.',
    request: on => ({ node: on.node, undo: true }),
    cliArgs: on => ['node', 'drain', on.node, '--undo'],
  },
};

for (const [name, action] of Object.entries(actions)) action.name = name;

// renderUnmovable lists the replicas that cannot leave a draining node yet.
function renderUnmovable({ staying: left = [] }) {
  return left.length > 0 && h('div', { class: 'fault' }, h('p', {}, 'These stay on the node until another pool can take them:'), h('ul', {}, left.slice(0, 20).map(line => h('li', {}, line))));
}

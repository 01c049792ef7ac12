// The actions of all pages. Each has the least role for it, the call of the API with its request, and the words of the command that does the same.

import { ask } from './act.js';
import { copyable, hasOneProject, inProject } from './command.js';
import { h } from './dom.js';

const units = { MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };
const noun = on => on.name.split('/')[0]; // on.name is such as share/docs
const bare = on => on.name.split('/')[1];
const either = on => (noun(on) === 'volume' ? on.name : bare(on)); // where a command takes shares and volumes

const sized = ({ amount, unit }) => String(Number(amount) * units[unit]);

// verdicts is what placement explain says, best pool first.
async function verdicts(_, values, on) {
  const { answer } = await ask('ClusterService/ExplainPlacement', { size: sized(values), type: values.type || (on.noun === 'volume' ? 'volume' : '') });
  return answer && h('table', {}, h('caption', { class: 'unseen' }, 'Pools'),
    h('thead', {}, h('tr', {}, ['Pool', 'Fits', 'Score', 'Why'].map(name => h('th', { scope: 'col' }, name)))),
    h('tbody', {}, (answer.verdicts ?? []).slice(0, 20).map(one => h('tr', {},
      h('th', { scope: 'row' }, one.pool), h('td', {}, one.accepted ? 'yes' : 'no'), h('td', { class: 'number' }, one.accepted ? (one.score ?? 0).toFixed(2) : ''),
      h('td', {}, one.reason || one.note || (one.pool === answer.chosen ? 'the best one' : ''))))));
}

export const actions = {
  create: {
    least: 'member', label: 'Create', call: 'ShareService/CreateShare',
    title: on => `Create a ${on.noun}`,
    fields: (_, session) => [
      { name: 'name', label: 'Name', required: true, pattern: '[\\w.\\-]+', autofocus: true },
      { name: 'amount', label: 'Size', type: 'number', min: 1, value: 10, required: true },
      { name: 'unit', label: 'Unit', value: 'GiB', options: Object.keys(units).map(unit => [unit, unit]) },
      { name: 'type', label: 'Type', hint: 'empty: the default one' },
      { name: 'replicas', label: 'Replicas', type: 'number', min: 1, max: 9, value: 1, required: true, hint: 'more than one needs a type with replication' },
      ...(hasOneProject(session) ? [] : [{ name: 'project', label: 'Project', hint: `empty: ${session.project || 'default'}` }]),
    ],
    request: (on, values) => ({
      name: values.name, size: sized(values), type: values.type, replicas: Number(values.replicas), project: values.project ?? '', format: on.noun === 'volume' ? 'block' : '',
    }),
    words: (on, { name, amount, unit, type, replicas, project }, session) => [
      on.noun, 'create', name || 'NAME', '--size', `${amount}${unit}`, ...(type ? ['--type', type] : []), ...(replicas > 1 ? ['--replicas', replicas] : []), ...inProject(session, project)],
    foresee: verdicts,
  },
  snapshot: {
    least: 'member', label: 'Take a snapshot', call: 'SnapshotService/CreateSnapshot',
    title: on => `Take a snapshot of ${on.name}`,
    fields: () => [{ name: 'name', label: 'Name', required: true, pattern: '[\\w.\\-]+', autofocus: true }],
    request: (on, { name }) => ({ share: on.id, name }),
    words: (on, { name }) => ['snapshot', 'create', either(on), name || 'NAME', ...on.flags],
  },
  revert: {
    least: 'member', label: 'Revert', call: 'ShareService/RevertShare',
    title: on => `Revert ${on.name} to ${on.snapshot}`,
    about: 'Clients cannot use it meanwhile.',
    risk: on => `${on.name} will lose all changes since snapshot ${on.snapshot}`,
    request: on => ({ share: on.id, snapshot: on.snapshot }),
    words: on => [noun(on), 'revert', bare(on), on.snapshot, ...on.flags],
  },
  promote: {
    least: 'operator', label: 'Promote', call: 'ReplicaService/PromoteShare',
    title: on => `Promote the replica of ${on.name} on ${on.node}`,
    about: 'Nothing is lost. Clients cannot write for about a second.',
    request: on => ({ share: on.id, replica: on.node }),
    words: on => ['share', 'promote', either(on), '--to', on.node, ...on.flags],
  },
  move: {
    least: 'operator', label: 'Move', call: 'ShareService/MoveShare',
    title: on => `Move ${on.name} to another pool`,
    about: 'Clients go on. When the new replica is complete it takes over, and they wait for about a second.',
    fields: () => [
      { name: 'pool', label: 'To', hint: 'NODE/POOL; empty: the cluster chooses', pattern: '[^/]+/[^/]+', autofocus: true },
      { name: 'hold', type: 'checkbox', label: 'The new replica waits until I let it take over' },
    ],
    request: (on, { pool, hold }) => ({ share: on.id, pool, hold }),
    words: (on, { pool, hold }) => [noun(on), 'move', bare(on), ...(pool ? ['--to', pool] : []), ...(hold ? ['--cut-over', 'manual'] : []), ...on.flags],
    foresee: answer => h('p', {}, `It would go to ${answer.pool}${answer.why ? `: ${answer.why}` : ''}.`),
  },
  cutOver: {
    least: 'operator', label: 'Cut over', call: 'ShareService/CutOverShare',
    title: on => `Cut over ${on.name} to its new replica`,
    request: on => ({ share: on.id }),
    words: on => [noun(on), 'move', bare(on), '--cut-over', ...on.flags],
    foresee: answer => Number(answer.pauseMs ?? 0) > 0 && h('p', {}, `Clients would wait for about ${Math.max(1, Math.round(answer.pauseMs / 1000))} s.`),
  },
  allow: {
    least: 'member', label: 'Allow', call: 'AccessService/AllowAccess',
    title: on => `Allow access to ${on.name}`,
    fields: () => [
      { name: 'kind', label: 'Kind', options: [['ip', 'address or network'], ['user', 'user with a password'], ['cert', 'certificate']] },
      { name: 'who', label: 'Who', required: true, autofocus: true, hint: 'such as 10.1.0.0/16, or a name' },
      { name: 'level', label: 'May', options: [['rw', 'read and write'], ['ro', 'read']] },
    ],
    request: (on, { kind, who, level }) => ({ target: { share: on.id }, kind, who, level }),
    words: (on, { kind, who, level }) => ['access', 'allow', bare(on), kind, who || 'WHO', level, ...on.flags],
    after: ({ rule, password }) => password && [
      h('p', {}, `The password of ${rule.who}. It is shown only now:`), copyable(password.password, 'the password')],
  },
  deny: {
    least: 'member', label: 'Deny', call: 'AccessService/DenyAccess',
    title: on => `Deny ${on.kind} ${on.who} access to ${on.name}`,
    request: on => ({ target: { share: on.id }, rule: on.rule }),
    words: on => ['access', 'deny', bare(on), on.kind, on.who, ...on.flags],
  },
  drain: {
    least: 'operator', label: 'Drain', call: 'NodeService/DrainNode',
    title: on => `Drain node ${on.node}`,
    about: 'Other nodes take over what it serves. It gets no new replicas.',
    request: on => ({ node: on.node }),
    words: on => ['node', 'drain', on.node],
    foresee: staying,
    after: answer => staying(answer),
  },
  undrain: {
    least: 'operator', label: 'End draining', call: 'NodeService/DrainNode',
    title: on => `End draining of node ${on.node}`,
    about: 'It gets new replicas again.',
    request: on => ({ node: on.node, undo: true }),
    words: on => ['node', 'drain', on.node, '--undo'],
  },
};

for (const [name, action] of Object.entries(actions)) action.name = name;

// staying is what cannot leave a node now.
function staying({ staying: left = [] }) {
  return left.length > 0 && h('div', { class: 'fault' }, h('p', {}, 'This stays there until there is room elsewhere:'), h('ul', {}, left.slice(0, 20).map(line => h('li', {}, line))));
}

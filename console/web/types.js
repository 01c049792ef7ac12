// The types of shares and volumes.

import { actionButton, defineActions, hasRole } from './act.js';
import { renderRoom, typesCall } from './capacity.js';
import { bareName, flag } from './command.js';
import { h } from './dom.js';
import { descriptionField, formatPairs, nameField, parsePairs, splitWords } from './fields.js';
import { actionsColumn, asRows, createListPage } from './listpage.js';
import { actions as scheduleActions, backupsColumn } from './schedules.js';

const repeatFlag = (name, values) => values.flatMap(value => [name, value]);

const typeFields = type => [
  descriptionField(type.description),
  {
    name: 'specs', label: 'Specs', type: 'textarea', value: formatPairs(type.specs).join('\n'),
    hint: 'one KEY=VALUE on each line, such as replication_type=dr, failover=auto, default_replicas=2 or driver=zfs',
  },
  { name: 'projects', label: 'Only for these projects', value: (type.projects ?? []).join(', '), hint: type.private && !type.projects ? 'empty: none' : 'empty: all projects' },
];

// changes returns only what the user has changed, which preserves the concurrent changes of others.
function changes({ specs: oldSpecs = {}, projects: oldProjects = [], ...old }, values) {
  const specs = parsePairs(values.specs), projects = splitWords(values.projects);
  const isPrivate = projects.length > 0 || Boolean(old.private) && !oldProjects.length;
  return {
    description: values.description === (old.description ?? '') ? undefined : values.description,
    private: isPrivate === Boolean(old.private) ? undefined : isPrivate,
    setSpecs: Object.fromEntries(Object.entries(specs).filter(([key, value]) => oldSpecs[key] !== value)),
    removeSpecs: Object.keys(oldSpecs).filter(key => !Object.hasOwn(specs, key)),
    addProjects: projects.filter(name => !oldProjects.includes(name)),
    removeProjects: oldProjects.filter(name => !projects.includes(name)),
  };
}

export const actions = defineActions('type', {
  create: {
    minRole: 'admin', label: 'Create', call: 'TypeService/CreateType',
    title: () => 'Create a type',
    fields: () => [
      nameField('Name'), { name: 'format', label: 'For', options: [['files', 'shares'], ['block', 'volumes']] },
      ...typeFields({ specs: { snapshot_support: true, create_share_from_snapshot_support: true, revert_to_snapshot_support: true } }),
    ],
    request: (_, { specs, projects, ...type }) => ({ type: { ...type, specs: parsePairs(specs), private: splitWords(projects).length > 0, projects: splitWords(projects) } }),
    cliArgs: (_, values) => [
      'type', 'create', values.name || 'NAME', '--format', values.format, ...flag('--description', values.description),
      ...repeatFlag('--spec', formatPairs(parsePairs(values.specs))), ...flag('--private', splitWords(values.projects).length > 0), ...repeatFlag('--allow', splitWords(values.projects))],
  },
  edit: {
    minRole: 'admin', label: 'Edit', call: 'TypeService/UpdateType',
    title: on => `Edit ${on.name}`,
    fields: on => typeFields(on.type),
    request: (on, values) => ({ type: on.type.id, ...changes(on.type, values) }),
    cliArgs(on, values) {
      const { setSpecs, removeSpecs, addProjects, removeProjects, ...plain } = changes(on.type, values);
      return [
        'type', 'set', bareName(on), ...Object.entries(plain).filter(([, value]) => value !== undefined).map(([name, value]) => `--${name}=${value}`),
        ...repeatFlag('--spec', formatPairs(setSpecs)), ...repeatFlag('--remove', removeSpecs), ...repeatFlag('--allow', addProjects), ...repeatFlag('--deny', removeProjects)];
    },
  },
  delete: {
    minRole: 'admin', label: 'Delete', call: 'TypeService/DeleteType',
    title: on => `Delete ${on.name}`,
    about: 'A type that a share or volume has cannot be deleted.',
    request: on => ({ name: on.type.id }),
    cliArgs: on => ['type', 'delete', bareName(on)],
  },
});

// A built-in type has its name as its ID until a share uses it, and cannot be changed before.
const isStored = type => type.id !== type.name;

export const list = createListPage({
  name: 'Types', noun: 'type', words: ['type', 'list'], empty: 'There is no type.', hasProjects: false, create: [actions.create, {}],
  calls: () => [typesCall],
  source: ([{ value }]) => asRows(value?.types ?? [], Boolean(value)),
  columns: session => [
    { name: 'Name', value: row => row.name, cell: row => [row.name, h('p', { class: 'small' }, row.description)] },
    { name: 'For', value: row => (row.format === 'block' ? 'volumes' : 'shares') },
    { name: 'Largest that fits', value: row => Number(row.capacity?.largest ?? 0), cell: row => renderRoom(row.capacity) },
    { name: 'Specs', value: row => formatPairs(row.specs).join(' '), cell: row => h('ul', { class: 'small' }, formatPairs(row.specs).map(line => h('li', {}, line))) },
    { name: 'Offered to', value: row => (row.private ? (row.projects ?? []).join(', ') || 'selected projects' : 'all projects') },
    backupsColumn(session, 'type', isStored),
    hasRole(session, 'admin') && actionsColumn(type => (isStored(type)
      ? [actions.edit, scheduleActions.snapshots, actions.delete].map(action => actionButton(session, action, { name: `type/${type.name}`, type, flags: [] }))
      : 'built in, not used yet')),
  ],
});

// Projects with their usage and quotas.

import { actionButton, defineActions, hasRole } from './act.js';
import { flag } from './command.js';
import { h } from './dom.js';
import { descriptionField, nameField, units } from './fields.js';
import { formatCount, formatSize, percent } from './format.js';
import { actionsColumn, asRows, createListPage } from './listpage.js';
import { statusMark, usageBar, usageClass } from './parts.js';
import { backupsColumn } from './schedules.js';

const maxQuotaCalls = 14; // a page may watch 16 calls

// Each resource has its name in the CLI, its field in SetQuota, and its usage and limit in a Quota.
// The API omits zeros. A volume limit that is absent means that volumes count as shares.
const resources = [
  { label: 'Shares', name: 'shares', field: 'shares', read: quota => [quota.usage?.shares, quota.limits?.shares ?? 0] },
  { label: 'Size of shares', name: 'size', field: 'bytes', read: quota => [quota.usage?.bytes, quota.limits?.bytes ?? 0] },
  { label: 'Snapshots', name: 'snapshots', field: 'snapshots', read: quota => [quota.usage?.snapshots, quota.limits?.snapshots ?? 0] },
  { label: 'Volumes', name: 'volumes', field: 'volumes', read: quota => [quota.volumeUsage?.shares, quota.volumeLimits?.volumes] },
  { label: 'Size of volumes', name: 'volume-size', field: 'volumeBytes', read: quota => [quota.volumeUsage?.bytes, quota.volumeLimits?.bytes] },
];

const isSize = name => name.includes('size');
const formatAmount = (name, amount = 0) => (isSize(name) ? formatSize(amount) : formatCount(amount));
const isForProject = limit => !limit.user && !limit.typeId;

// readAmounts returns usage and limit. A scoped limit, such as a default, replaces that of the quota.
function readAmounts({ name, read }, quota) {
  const scoped = quota.scopedLimits?.find(limit => limit.resource === name && isForProject(limit));
  return scoped ? [scoped.used, scoped.limit ?? 0] : read(quota);
}

function renderAmounts(name, used, limit) {
  if (limit === undefined || Number(limit) < 0) return formatAmount(name, used);
  const part = Number(limit) > 0 ? percent(used, limit) : 100;
  return [`${formatAmount(name, used)} of ${formatAmount(name, limit)}`, h('p', {}, usageBar(`${Math.round(part)} % of the quota`, [usageClass(part), part]))];
}

function otherLimits(quota) {
  const { limits = {}, usage = {}, volumeLimits = {}, volumeUsage = {}, scopedLimits = [] } = quota;
  const own = [
    { resource: 'snapshot-size', used: usage.snapshotBytes, limit: limits.snapshotBytes },
    { resource: 'volume-snapshots', used: volumeUsage.snapshots, limit: volumeLimits.snapshots ?? -1 },
    { resource: 'volume-snapshot-size', used: volumeUsage.snapshotBytes, limit: volumeLimits.snapshotBytes ?? -1 },
  ];
  return [...own, ...scopedLimits.filter(limit => !isForProject(limit) || !resources.some(({ name }) => name === limit.resource))]
    .filter(({ limit = 0 }) => Number(limit) >= 0)
    .map(({ resource, user, type, used, limit }) => {
      const scope = user ? ` of user ${user}` : type ? ` of type ${type}` : '';
      return `${resource}${scope}: ${resource.startsWith('max-') ? '' : `${formatAmount(resource, used)} of `}${formatAmount(resource, limit)}`;
    });
}

const limitKeywords = { unlimited: -1, shared: -2 };
const parseLimit = (name, text) => limitKeywords[text] ?? Math.floor(Number(text) * (isSize(name) ? units.GiB : 1));

// describeLimit returns a project's limit in the words of the dialog. A project may have no quota.
function describeLimit(resource, quota) {
  const limit = quota && readAmounts(resource, quota)[1];
  if (limit === undefined) return resource.name.startsWith('volume') ? 'shared' : 'unlimited';
  return Number(limit) < 0 ? 'unlimited' : formatAmount(resource.name, limit);
}

const entered = values => resources.filter(({ field }) => values[field]).map(resource => ({ ...resource, text: values[resource.field] }));

export const actions = defineActions('project', {
  create: {
    minRole: 'admin', label: 'Create', call: 'ProjectService/CreateProject',
    title: () => 'Create a project',
    about: 'Grant roles in it on the page Users.',
    fields: () => [nameField('Name'), descriptionField()],
    request: (_, { name, description }) => ({ project: { name, displayName: name, description } }),
    cliArgs: (_, { name, description }) => ['project', 'create', name || 'NAME', ...flag('--description', description)],
  },
  edit: {
    minRole: 'admin', label: 'Edit', call: 'ProjectService/UpdateProject',
    title: on => `Edit project ${on.project}`,
    fields: on => [descriptionField(on.description), { name: 'disabled', type: 'checkbox', label: 'Disabled: roles in the project have no effect', checked: on.disabled }],
    request: (on, { description, disabled }) => ({ project: on.project, description, disabled }),
    cliArgs: (on, { description, disabled }) => ['project', 'set', on.project, `--description=${description}`, `--disabled=${disabled}`],
  },
  delete: {
    minRole: 'admin', label: 'Delete', call: 'ProjectService/DeleteProject',
    title: on => `Delete project ${on.project}`,
    about: 'Its shares and volumes remain, for operators and administrators.',
    risk: on => `The roles and the API tokens in project ${on.project} will be deleted`,
    request: on => ({ project: on.project }),
    cliArgs: on => ['project', 'delete', on.project],
  },
  setQuota: {
    minRole: 'admin', label: 'Set the quota', call: 'QuotaService/SetQuota',
    title: on => `Set the quota of project ${on.project}`,
    about: 'Enter a number or unlimited. An empty field leaves its limit unchanged. With the limit shared, volumes count as shares.',
    fields: on => resources.map(({ label, name, field }, i) => ({
      name: field, label: isSize(name) ? `${label}, in GiB` : label, hint: `now: ${on.limits[i]}`, autofocus: i === 0,
      pattern: `\\d{1,6}${isSize(name) ? '(\\.\\d{1,3})?' : '\\d{0,3}'}|unlimited${name.startsWith('volume') ? '|shared' : ''}`,
    })),
    request: (on, values) => ({ project: on.project, ...Object.fromEntries(entered(values).map(({ name, field, text }) => [field, String(parseLimit(name, text))])) }),
    cliArgs: (on, values) => ['quota', 'set', on.project, ...entered(values).flatMap(({ name, text }) => [`--${name}`, isSize(name) && Number(text) > 0 ? `${text}GiB` : text])],
  },
});

// Only users with a role in the whole cluster may list quotas.
const quotaCalls = session => (session.project
  ? [...new Set([session.project, ...Object.keys(session.grants ?? {})])].slice(0, maxQuotaCalls).map(project => ({ call: 'QuotaService/GetQuota', request: { project, read: { stale: true } } }))
  : [{ call: 'QuotaService/ListQuotas', request: { allProjects: true, read: { stale: true } } }]);

export const list = createListPage({
  name: 'Projects and quotas', noun: 'project', words: ['project', 'list'], empty: 'There is no project yet.', hasProjects: false, create: [actions.create, {}],
  calls: (_, session) => [{ call: 'ProjectService/ListProjects', request: { read: { stale: true } } }, ...quotaCalls(session)],
  source([projects, ...answers]) {
    const quotas = new Map(answers.flatMap(({ value }) => value?.quotas ?? value?.quota ?? []).map(quota => [quota.project, quota]));
    const rows = [...projects.rows.values()].map(project => ({ ...project, quota: quotas.get(project.name) })), names = new Set(rows.map(row => row.name));
    const deleted = [...quotas.values()].filter(quota => projects.whole && !names.has(quota.project) && (quota.usage?.shares || quota.volumeUsage?.shares));
    return asRows([...rows, ...deleted.map(quota => ({ name: quota.project, description: 'deleted, but it still has data', isDeleted: true, quota }))], projects.whole);
  },
  columns: session => [
    {
      name: 'Name', value: row => `${row.name} ${row.displayName ?? ''}`,
      cell: row => [row.name, row.disabled && [' ', statusMark('off', 'disabled')], h('p', { class: 'small' }, [row.displayName !== row.name && row.displayName, row.description].filter(Boolean).join(': '))],
    },
    ...resources.map(resource => ({
      name: resource.label, value: ({ quota }) => Number((quota && readAmounts(resource, quota)[0]) ?? 0),
      cell: ({ quota }) => (quota ? renderAmounts(resource.name, ...readAmounts(resource, quota)) : '–'),
    })),
    { name: 'Other limits', value: () => '', cell: ({ quota }) => quota && h('ul', { class: 'small' }, otherLimits(quota).map(line => h('li', {}, line))) },
    backupsColumn(session, 'project', row => !row.isDeleted),
    hasRole(session, 'admin') && actionsColumn(({ name, description, disabled, isDeleted, quota }) => !isDeleted && [actions.setQuota, actions.edit, actions.delete].map(action =>
      actionButton(session, action, { project: name, description, disabled, limits: resources.map(resource => describeLimit(resource, quota)) }))),
  ],
});

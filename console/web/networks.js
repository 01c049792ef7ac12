// Share networks, the page of one network, and share servers.

import { actionButton, defineActions } from './act.js';
import { flag, listedProject, projectFlag, renderCommand } from './command.js';
import { h, updateChildren } from './dom.js';
import { asOptions, descriptionField, nameField, projectField } from './fields.js';
import { formatTime } from './format.js';
import { createListPage, projectColumn } from './listpage.js';
import { listAll } from './lookup.js';
import { healthMark, isMissing, renderError, renderFacts, renderHeading, renderMissing, renderTable, shareLink, statusMark } from './parts.js';

const subnetFields = () => [
  { name: 'cidr', label: 'Network', hint: 'such as 10.0.0.0/24; empty: that of the segment’s range' },
  { name: 'allocation', label: 'Addresses of share servers', pattern: '[^\\-]+-[^\\-]+', hint: 'FIRST-LAST; no other machine may use them' },
  { name: 'gateway', label: 'Gateway', hint: 'empty: none' },
  { name: 'segment', label: 'Segment', pattern: '[^:]*(:[^:]*(:\\d+)?)?', hint: 'PHYSICAL:KIND:TAG, such as trunk:vlan:120; the cluster chooses what is missing' },
  { name: 'zone', label: 'Zone', hint: 'empty: all' },
];

const subnetNames = ['cidr', 'allocation', 'gateway', 'segment', 'zone'];
const subnetArgs = values => subnetNames.flatMap(name => flag(`--${name}`, values[name]));

function parseSubnet({ cidr, allocation, gateway, segment, zone }) {
  const [first, last] = allocation.split('-').map(address => address.trim()), [physicalNetwork, kind, tag] = segment.split(':');
  const addressing = (cidr || allocation || gateway) && { [cidr.includes(':') ? 'ipv6' : 'ipv4']: { cidr, gateway, first, last } };
  return { zone, segment: { physicalNetwork, kind, tag }, ...addressing };
}

async function serviceField(on) {
  const services = await listAll('SecurityServiceService/ListSecurityServices', { project: on.project }, 'services');
  if (!services.length) throw new Error(`Project ${on.project} has no security service. Create one with: cairn security-service create`);
  return [{ name: 'service', label: 'Security service', options: asOptions(services.map(service => service.name)), autofocus: true }];
}

export const actions = defineActions('network', {
  create: {
    minRole: 'member', label: 'Create', call: 'NetworkService/CreateShareNetwork',
    title: () => 'Create a share network',
    fields: async (_, session) => [nameField('Name'), descriptionField(), await projectField(session), ...subnetFields()],
    request: (_, { name, description, project, ...subnet }) => ({ name, description, project, subnets: [parseSubnet(subnet)] }),
    cliArgs: (_, values, session) => ['share-network', 'create', values.name || 'NAME', ...flag('--description', values.description), ...subnetArgs(values), ...projectFlag(session, values.project)],
  },
  addSubnet: {
    minRole: 'member', label: 'Add', call: 'NetworkService/UpdateShareNetwork',
    title: on => `Add a subnet to ${on.name}`,
    fields: subnetFields,
    request: (on, values) => ({ network: on.id, addSubnets: [parseSubnet(values)] }),
    cliArgs: (on, values) => ['share-network', 'add-subnet', on.name, ...subnetArgs(values), ...on.flags],
  },
  removeSubnet: {
    minRole: 'member', label: 'Remove', call: 'NetworkService/UpdateShareNetwork',
    title: on => `Remove the subnet for ${on.zone} from ${on.name}`,
    about: 'The subnet must have no share servers.',
    request: on => ({ network: on.id, removeSubnets: [on.subnet] }),
    cliArgs: on => ['share-network', 'remove-subnet', on.name, on.subnet, ...on.flags],
  },
  attach: {
    minRole: 'member', label: 'Attach', call: 'NetworkService/UpdateShareNetwork',
    title: on => `Attach a security service to ${on.name}`,
    fields: serviceField,
    request: (on, { service }) => ({ network: on.id, project: on.project, attach: [service] }),
    cliArgs: (on, { service }) => ['share-network', 'attach', on.name, service, ...on.flags],
  },
  detach: {
    minRole: 'member', label: 'Detach', call: 'NetworkService/UpdateShareNetwork',
    title: on => `Detach ${on.service} from ${on.name}`,
    risk: on => `The users of ${on.service} will lose access to the shares of ${on.name}`,
    request: on => ({ network: on.id, project: on.project, detach: [on.service] }),
    cliArgs: on => ['share-network', 'detach', on.name, on.service, ...on.flags],
  },
  delete: {
    minRole: 'member', label: 'Delete', call: 'NetworkService/DeleteShareNetwork',
    title: on => `Delete share network ${on.name}`,
    about: 'A network that has shares cannot be deleted.',
    request: on => ({ network: on.id }),
    cliArgs: on => ['share-network', 'delete', on.name, ...on.flags],
  },
});

const renderStatus = ({ status }) => statusMark({ active: 'good', error: 'bad' }[status] ?? 'busy', status);
const describeSegment = ({ segment }) => (segment ? [segment.physicalNetwork, segment.kind, segment.tag].filter(Boolean).join(':') : '');
const addressings = subnet => [subnet.ipv4, subnet.ipv6].filter(Boolean);
const joinSubnets = (network, values) => (network.subnets ?? []).flatMap(values).filter(Boolean).join(', ');

export const list = createListPage({
  name: 'Share networks', noun: 'share network', words: ['share-network', 'list'], empty: 'There is no share network yet.', create: [actions.create, {}],
  calls: project => [{ call: 'NetworkService/ListShareNetworks', request: { project, read: { stale: true } } }],
  columns: session => [
    { name: 'Name', value: row => row.name, cell: row => h('a', { href: `#/network/${row.id}` }, row.name) },
    projectColumn(session),
    { name: 'State', value: row => row.status, cell: renderStatus },
    { name: 'Addresses', value: row => joinSubnets(row, subnet => addressings(subnet).map(one => one.cidr)) },
    { name: 'Segments', value: row => joinSubnets(row, describeSegment) },
    { name: 'Security services', value: row => (row.securityServices ?? []).map(service => service.name).join(', ') },
    { name: 'Servers', value: row => row.serverIds?.length ?? 0, number: true },
  ],
});

const servedShares = server => (server.shares ?? []).filter(share => !share.deleted);
const serverMove = ({ move }) => (move?.state === 'running' ? `moving to ${move.target}: ${move.step}, ${move.percent ?? 0} %` : '');
const serversCall = project => ({ call: 'ShareServerService/ListShareServers', request: { project, read: { stale: true } } });
const noServers = 'There is no share server yet. The first share of a share network starts one.';

const serverColumns = [
  { name: 'State', value: row => row.status, cell: row => (row.conditions?.length && !row.fault ? healthMark(row.health) : renderStatus(row)) },
  { name: 'Node', value: row => row.node },
  { name: 'Addresses', value: row => (row.addresses ?? []).join(', ') },
  { name: 'Shares', value: row => servedShares(row).map(share => share.name).join(', '), cell: row => servedShares(row).map((share, i) => [i > 0 && ', ', shareLink(share)]) },
  { name: 'Note', value: row => row.conditions?.[0]?.message ?? serverMove(row) },
];

export const servers = createListPage({
  name: 'Share servers', noun: 'share server', words: ['share-server', 'list'], empty: noServers,
  calls: project => [serversCall(project)],
  columns: session => [{ name: 'Name', value: row => row.name }, projectColumn(session), { name: 'Network', value: row => row.network }, ...serverColumns],
});

const renderRows = (caption, columns, rows, empty) => (rows.length ? renderTable(caption, columns, rows) : h('p', { class: 'empty' }, empty));

export const detail = {
  title: () => 'Share network',
  subscription: (session, { id }) => ({ calls: [{ call: 'NetworkService/GetShareNetwork', request: { network: id } }, serversCall(listedProject(session))], project: listedProject(session) }),
  draw(main, answers, _, session) {
    const [found, allServers] = answers, network = found.value?.network;
    if (isMissing(found, network)) return updateChildren(main, renderMissing(network?.name ?? 'Share network', found));
    const { id, name, project, subnets = [], securityServices = [], serverIds = [] } = network, flags = projectFlag(session, project);
    const button = (action, more) => actionButton(session, action, { id, name, project, flags, ...more });
    document.title = `${name} · Cairn`;
    updateChildren(main,
      h('div', { class: 'heading' }, h('h1', {}, name), h('span', {}, renderStatus(network)), button(actions.delete), renderCommand('share-network', 'show', name, ...flags)),
      h('div', { class: 'problems' }, answers.map(renderError)),
      h('section', {}, renderHeading('Subnets', button(actions.addSubnet)),
        renderRows('Subnets', ['Zone', 'Segment', 'Network', 'Addresses of share servers', 'Gateway', 'Actions'], subnets.map(subnet => [
          subnet.zone ?? 'all', describeSegment(subnet),
          ...[one => one.cidr, one => `${one.first}-${one.last}`, one => one.gateway].map(value => addressings(subnet).map(value).filter(Boolean).join(', ')),
          button(actions.removeSubnet, { subnet: subnet.id, zone: subnet.zone ? `zone ${subnet.zone}` : 'all zones' })]), 'No subnets yet.')),
      h('section', {}, renderHeading('Security services', button(actions.attach)),
        renderRows('Security services', ['Name', 'Kind', 'Actions'], securityServices.map(service => [
          service.name, service.kind.replaceAll('_', ' '), button(actions.detach, { service: service.name })]), 'No security service is attached.')),
      h('section', {}, renderHeading('Share servers'),
        renderRows('Share servers', ['Name', ...serverColumns.map(column => column.name)], serverIds.flatMap(serverID => allServers.rows.get(serverID) ?? []).map(server => [
          server.name, ...serverColumns.map(column => (column.cell ?? column.value)(server))]), noServers)),
      renderFacts([['Project', project], ['Description', network.description], ['Created', formatTime(network.createdAt)]]));
  },
};

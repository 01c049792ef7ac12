// The lists from which the fields of dialogs offer choices. Each function throws if its call fails.

import { callAPI, hasRole } from './act.js';

export const protocols = { share: ['webdav', 'nfs', 'smb'], volume: ['nbd', 'iscsi', 'nvme', 'iser', 'fc'] };

// callOrThrow returns the response to a call.
export async function callOrThrow(call, request) {
  const { answer, error } = await callAPI(call, request);
  if (error) throw new Error(error.message);
  return answer;
}

// listAll returns the rows of all pages of a list. field names them in the response.
export async function listAll(call, request, field) {
  const rows = [];
  let pageToken = '';
  do {
    const page = await callOrThrow(call, { ...request, pageToken });
    rows.push(...page[field] ?? []);
    pageToken = page.nextPageToken;
  } while (pageToken);
  return rows;
}

/**
 * typeOptions lists the types of shares or of volumes.
 * @param {string} noun share or volume
 * @returns {Promise<string[][]>}
 */
export async function typeOptions(noun) {
  const { types = [] } = await callOrThrow('TypeService/ListTypes', { includeBuiltIn: true });
  return types.filter(type => isTypeFor(noun, type)).map(type => [type.name, type.description ? `${type.name}: ${type.description}` : type.name]);
}

export const isTypeFor = (noun, type) => (type.format === 'block') === (noun === 'volume');

/**
 * protocolOptions lists the protocols of shares or of volumes that some pool serves.
 * @param {string} noun share or volume
 * @returns {Promise<string[][]>}
 */
export async function protocolOptions(noun) {
  const { servedProtocols = [] } = await callOrThrow('TypeService/ListTypes', {});
  return protocols[noun].filter(name => servedProtocols.includes(name)).map(name => [name, name]);
}

/**
 * nodeOptions lists the storage nodes that are up.
 * @returns {Promise<string[][]>}
 */
export async function nodeOptions() {
  const { nodes = [] } = await callOrThrow('NodeService/ListNodes', {});
  return nodes.filter(node => node.state === 'up' && !node.witness).map(node => [node.name, node.name]);
}

/**
 * projectOptions lists the projects in which the user may create shares.
 * @param {import('./login.js').Session} session
 * @returns {Promise<string[][]>}
 */
export async function projectOptions(session) {
  const projects = await listAll('ProjectService/ListProjects', {}, 'projects');
  const names = new Set([session.project || 'default', ...projects.map(project => project.name)]);
  return [...names].filter(name => hasRole(session, 'member', name)).sort().map(name => [name, name]);
}

/**
 * networkOptions lists share networks. A list for all projects shows the project of each.
 * @param {string} project
 * @returns {Promise<string[][]>}
 */
export async function networkOptions(project) {
  const networks = await listAll('NetworkService/ListShareNetworks', { project }, 'networks');
  return networks.map(network => [network.name, project === '*' ? `${network.name} (project ${network.project})` : network.name]);
}

/**
 * repositoryOptions lists the backup repositories that the user may use.
 * @returns {Promise<string[][]>}
 */
export async function repositoryOptions() {
  const { usable = [] } = await callOrThrow('BackupService/GetMemberRepository', {});
  if (!usable.length) throw new Error('No backup repository is open to you. An administrator adds one on the page Repositories.');
  return usable.map(name => [name, name]);
}

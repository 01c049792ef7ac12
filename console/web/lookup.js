// The lists from which the fields of dialogs offer choices. Each function throws if its call fails.

import { callAPI, hasRole } from './act.js';

async function list(call, request) {
  const { answer, error } = await callAPI(call, request);
  if (error) throw new Error(error.message);
  return answer;
}

/**
 * typeOptions lists the types of shares or of volumes.
 * @param {string} noun share or volume
 * @returns {Promise<string[][]>}
 */
export async function typeOptions(noun) {
  const { types = [] } = await list('TypeService/ListTypes', { includeBuiltIn: true });
  return types.filter(type => (type.format === 'block') === (noun === 'volume')).map(type => [type.name, type.description ? `${type.name}: ${type.description}` : type.name]);
}

/**
 * projectOptions lists the projects in which the user may create shares.
 * @param {import('./login.js').Session} session
 * @returns {Promise<string[][]>}
 */
export async function projectOptions(session) {
  const names = new Set([session.project || 'default']);
  let pageToken = '';
  do {
    const page = await list('ProjectService/ListProjects', { pageToken });
    for (const project of page.projects ?? []) names.add(project.name);
    pageToken = page.nextPageToken;
  } while (pageToken);
  return [...names].filter(name => hasRole(session, 'member', name)).sort().map(name => [name, name]);
}

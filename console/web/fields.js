// Fields that several dialogs have.

import { hasOneProject } from './command.js';
import { networkOptions, projectOptions } from './lookup.js';

export const units = { MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };

/** @param {string[]} names */
export const asOptions = names => names.map(name => [name, name]);

export const nameField = (label, more = {}) => ({ name: 'name', label, required: true, pattern: '[\\w.\\-]+', autofocus: true, ...more });

export const descriptionField = (value = '') => ({ name: 'description', label: 'Description', value });

// sizeFields returns the fields for a size, set to at least the given bytes.
export function sizeFields(bytes, more = {}) {
  const unit = Object.keys(units).findLast(one => bytes % units[one] === 0) ?? 'MiB';
  return [
    { name: 'amount', label: 'Size', type: 'number', min: 0, step: 'any', value: Math.ceil(bytes / units[unit]), required: true, ...more },
    { name: 'unit', label: 'Unit', value: unit, options: asOptions(Object.keys(units)) },
  ];
}

export const sizeInBytes = ({ amount, unit }) => String(Math.ceil(Number(amount) * units[unit]));

/**
 * projectField offers the projects in which the user is a member, or is false if there is no choice.
 * @param {import('./login.js').Session} session
 */
export const projectField = async session => !hasOneProject(session) &&
  { name: 'project', label: 'Project', value: session.project || 'default', options: await projectOptions(session) };

/**
 * networkField offers the share networks of a project, or is false if there are none.
 * @param {string} project a name, '*' for all, or '' for the user's own
 */
export async function networkField(project) {
  const networks = await networkOptions(project);
  return networks.length > 0 && { name: 'network', label: 'Share network', options: [['', 'none'], ...networks], hint: project === '*' && 'of the same project' };
}

/**
 * splitWords splits a field that holds several names.
 * @param {string} text
 */
export const splitWords = text => text.split(/[\s,]+/).filter(Boolean);

/** @param {Record<string, string>} [pairs] */
export const formatPairs = pairs => Object.entries(pairs ?? {}).map(([key, value]) => `${key}=${value}`).sort();

/**
 * parsePairs parses lines of KEY=VALUE. A line without a value gets an empty one, which the API judges.
 * @param {string} text
 * @returns {Record<string, string>}
 */
export const parsePairs = text => Object.fromEntries(text.split('\n').filter(line => line.trim()).map(line => {
  const [key, ...value] = line.split('=');
  return [key.trim(), value.join('=').trim()];
}));

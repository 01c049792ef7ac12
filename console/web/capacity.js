// How much can still be created, and the type that the console proposes for it.

import { callAPI } from './act.js';
import { renderTile } from './activity.js';
import { h } from './dom.js';
import { sizeInBytes } from './fields.js';
import { formatError, formatRoom, formatSize, percent } from './format.js';
import { isTypeFor, protocols } from './lookup.js';
import { usageBar } from './parts.js';

/** @typedef {{available?: string, largest?: string, protocol?: string, replicas?: number, protection?: string, reason?: string}} Capacity */
/** @typedef {{name: string, format: string, specs?: Record<string, string>, defaultFor?: string[], capacity?: Capacity}} Type */
/** @typedef {{types?: Type[], protectingTypes?: Record<string, string>}} TypeList the response of ListTypes */

export const typesCall = { call: 'TypeService/ListTypes', request: { includeBuiltIn: true, includeCapacity: true } };

/** @param {{protocol?: string, network?: string}} values a share network has no WebDAV */
const protocolOf = ({ protocol, network }) => protocol || (network ? 'nfs' : '');

/**
 * proposeType returns the default that an administrator has chosen, or else the safest type for which
 * the cluster has enough nodes. It ignores free space: a full pool must not cost protection unnoticed.
 * @param {TypeList} list
 * @param {string} noun share or volume
 * @param {{project?: string, protocol?: string, network?: string}} [wanted]
 * @returns {string}
 */
export function proposeType({ types = [], protectingTypes = {} }, noun, wanted = {}) {
  const offered = types.filter(type => isTypeFor(noun, type)), protocol = protocolOf(wanted);
  const chosen = [wanted.project, '*'].map(scope => offered.find(type => type.defaultFor?.includes(scope))).find(Boolean);
  const protecting = offered.filter(type => (protocol ? [protocol] : protocols[noun]).some(name => protectingTypes[name] === type.name));
  const safest = protecting.find(type => type.specs?.replication_type === 'sync') ?? protecting[0];
  return (chosen ?? safest)?.name ?? (noun === 'volume' ? 'volume' : 'default');
}

// describeNewShare shows what the input of the dialog Create protects from, and how much of it fits.
export async function describeNewShare(on, values) {
  const { type, replicas, network } = values, protocol = protocolOf(values);
  const { answer, error } = await callAPI('QuotaService/GetCapacity', { type, protocol, replicas: Number(replicas) });
  if (error || answer.reason) return h('p', { class: 'fault' }, `No such ${on.noun} can be created now: ${formatError(error?.message ?? answer.reason)}`);
  const fits = Number(sizeInBytes(values)) <= Number(answer.largest);
  return [
    answer.protection && h('p', { class: answer.replicas === 1 && 'notice' }, `${network ? 'It gets' : `Served over ${answer.protocol}, with`} ${answer.protection}.`),
    h('p', { class: !fits && 'fault' }, `The pools have room for one of up to ${formatRoom(answer.largest)}.`),
  ];
}

/**
 * renderRoomTiles shows how much of the proposed types still fits.
 * @param {?TypeList} list
 */
export const renderRoomTiles = list => list && ['share', 'volume'].map(noun => {
  const name = proposeType(list, noun), type = list.types?.find(one => one.name === name), title = `Room for ${noun}s`;
  if (!type?.capacity) return type && renderTile(title, 'unknown');
  const { available = 0, largest = 0, replicas = 1, reason } = type.capacity;
  return renderTile(title, formatRoom(available), `of type ${name}, with ${replicas === 1 ? 'one replica' : `${replicas} replicas`}`,
    reason ? [' · ', h('a', { href: '#/types' }, 'why')] : largest !== available && ` · at most ${formatRoom(largest)} each`);
});

/**
 * renderDiskTile shows the usage of the pools that are in service. It counts every replica.
 * @param {{node: string, total?: string, free?: string, fault?: object}[]} pools
 * @param {{name: string, state: string}[]} nodes
 */
export function renderDiskTile(pools, nodes) {
  const up = new Set(nodes.filter(node => node.state === 'up').map(node => node.name));
  const known = pools.filter(pool => up.has(pool.node) && !pool.fault && Number(pool.total ?? 0) > 0 && Number(pool.free ?? 0) >= 0);
  if (!known.length) return renderTile('Disks', 'unknown');
  const sum = field => known.reduce((all, pool) => all + Number(pool[field] ?? 0), 0);
  const total = sum('total'), bytes = total - sum('free'), used = percent(bytes, total), figure = `${Math.round(used)} % used`;
  return renderTile('Disks', figure, usageBar(figure, ['used', used]),
    `${formatSize(bytes)} of ${formatSize(total)}, with all replicas`, known.length < pools.length && `, in ${known.length} of ${pools.length} pools`);
}

/** @param {Capacity} [capacity] */
export const renderRoom = capacity => capacity && (capacity.reason
  ? ['none', h('p', { class: 'small' }, formatError(capacity.reason))]
  : [formatRoom(capacity.largest), h('p', { class: 'small' }, capacity.protection)]);

// The locks of snapshots: their field, their mark, and their action.

import { formatTime } from './format.js';

const unitSeconds = { d: 86400, h: 3600, m: 60, s: 1 };

// formatLock is the inverse of lockSeconds. The API sends 64-bit numbers as text.
export function formatLock(seconds) {
  const [unit, length] = Object.entries(unitSeconds).find(([, one]) => Number(seconds ?? 0) % one === 0);
  return Number(seconds) ? `${Number(seconds) / length}${unit}` : '';
}

// lockSeconds returns 0 for no lock, and a value that the server rejects for a malformed one.
export function lockSeconds(text) {
  const [, count, unit] = /^(\d+)([dhms])$/.exec(text ?? '') ?? [];
  return text ? Number(count) * unitSeconds[unit] || -1 : 0;
}

export const lockField = (label, more = {}) => ({
  name: 'lock', label, pattern: '[0-9]+[dhms]', hint: 'a time such as 12h or 14d. No user can delete a snapshot before its lock ends', ...more,
});

export const describeLock = ({ lockedUntil }) => (lockedUntil ? formatTime(lockedUntil) : '');

/**
 * lockAction returns the action that locks a snapshot of a share or group.
 * @param {string} call the API method
 * @param {(on: any) => string[]} words the command up to the snapshot's name
 * @returns {import('./act.js').Action}
 */
export const lockAction = (call, words) => ({
  minRole: 'member', label: 'Lock', call,
  title: on => `Lock snapshot ${on.snapshot} of ${on.name}`,
  about: 'A lock can be extended, but neither shortened nor removed.',
  fields: () => [lockField('Lock for', { required: true, autofocus: true })],
  request: (on, { lock }) => ({ snapshot: on.snapshotID, lockSeconds: lockSeconds(lock) }),
  cliArgs: (on, { lock }) => [...words(on), on.snapshot, '--for', lock || 'DURATION', ...on.flags],
});

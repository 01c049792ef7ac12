// Formats numbers and times in the same way as the CLI.

const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

// formatSize formats a number of bytes, which the API sends as a string. -1 means unknown.
export function formatSize(bytes) {
  let value = Number(bytes ?? 0);
  if (value < 0) return 'unknown';
  let unit = 0;
  for (; value >= 1024 && unit < units.length - 1; unit++) value /= 1024;
  return (Number.isInteger(value) ? value : value.toFixed(2)) + units[unit];
}

// formatRoom is like formatSize, but rounds down, so that a share of the shown size fits.
export function formatRoom(bytes) {
  const value = Number(bytes ?? 0);
  let unit = 1;
  while (value >= unit * 1024) unit *= 1024;
  return formatSize(Math.floor(value / unit * 100) / 100 * unit);
}

export function formatDuration(milliseconds) {
  const seconds = milliseconds / 1000;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

export const formatCount = number => Number(number).toLocaleString('en');

export const pluralize = (number, one, many = `${one}s`) => `${formatCount(number)} ${Number(number) === 1 ? one : many}`;

// formatTime formats a timestamp, and omits the date if it is today.
export function formatTime(at) {
  const time = new Date(at);
  const today = time.toDateString() === new Date().toDateString();
  return today ? time.toLocaleTimeString('en-GB') : time.toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'short' });
}

export const percent = (part, whole) => (Number(whole) > 0 ? Math.min(100, Math.max(0, 100 * Number(part ?? 0) / Number(whole))) : 0);

const twoDigits = number => Number(number.toPrecision(2));

/** @param {number} perSecond */
export const formatOperations = (perSecond = 0) => `${formatCount(perSecond < 10 ? twoDigits(perSecond) : Math.round(perSecond))}/s`;

/** @param {number} perSecond bytes */
export const formatThroughput = (perSecond = 0) => `${formatSize(Math.round(perSecond))}/s`;

/** @param {number} seconds negative if unknown */
export function formatLatency(seconds = 0) {
  if (seconds < 0) return 'unknown';
  return seconds < 1 ? `${twoDigits(seconds * 1000)} ms` : formatDuration(seconds * 1000);
}

// formatError removes the error classes that add nothing to the end of the API's messages.
export const formatError = message => message.replace(/: (invalid|precondition not met|stale)$/, '');

// How clients reach a share: its locations, and the command that mounts it on each system.

import { renderCopyable, shellQuote } from './command.js';
import { h } from './dom.js';

/** @typedef {{id: string, name: string, protocol: string, locations?: {url: string}[]}} Share */
/** @typedef {{kind: string, who: string, login?: string}} Rule */

/**
 * loginOf returns the name with which a rule's user logs in. Over SMB it includes the project.
 * @param {Rule} rule
 */
export const loginOf = rule => rule.login || rule.who;

/**
 * mountLine creates a directory, and mounts the share there.
 * @param {string} dir
 * @param {...string} words the arguments of mount
 */
const mountLine = (dir, ...words) => `mkdir -p ${shellQuote(dir)} && mount ${[...words, dir].map(shellQuote).join(' ')}`;

/**
 * windowsLine is empty if a word needs quotes, because none are safe in both cmd and PowerShell.
 * @param {...string} words the arguments of net use
 */
const windowsLine = (...words) => (words.every(word => /^[\w.+~:/\\[\]*-]*$/.test(word)) ? ['net use Z:', ...words].filter(Boolean).join(' ') : '');

/**
 * Each function returns pairs of a system and what to enter there. Mounts use the location with
 * the ID, which survives a rename. user is empty if the share admits clients by their address.
 * @type {Record<string, (share: {byID: string, byName: string, name: string, user: string}) => string[][]>}
 */
const instructions = {
  webdav: ({ byID, name, user }) => [
    ['Linux, as root', mountLine(`/mnt/${name}`, '-t', 'davfs', ...(user ? ['-o', `username=${user}`] : []), byID)],
    ['Windows', windowsLine(byID, ...(user ? [`/user:${user}`, '*'] : []))],
    ['macOS (Connect to Server)', byID],
  ],
  nfs({ byID, name }) {
    const [, host, port, path] = byID.match(/^nfs:\/\/(.+):(\d+)(\/.*)$/) ?? [];
    const source = port ? `${host}:${path}` : byID, options = port ? `hard,vers=4,port=${port}` : 'hard';
    return [
      ['Linux, as root', mountLine(`/mnt/${name}`, '-t', 'nfs', '-o', options, source)],
      ['macOS, as root', mountLine(`/Volumes/${name}`, '-t', 'nfs', '-o', `${options},resvport`, source)],
    ];
  },
  smb({ byID, byName, name, user }) {
    const { hostname, port, pathname } = new URL(byID.replace('smb:', 'https:')); // older browsers parse only known schemes
    const host = hostname.replace(/[[\]]/g, ''), windowsHost = host.includes(':') ? `${host.replaceAll(':', '-')}.ipv6-literal.net` : host;
    return [
      ['Linux, as root', mountLine(`/mnt/${name}`, '-t', 'cifs', '-o', `${user ? `username=${user}` : 'guest'},hard${port && `,port=${port}`}`, `//${host}${pathname}`)],
      ['Windows', user && windowsLine(`\\\\${windowsHost}\\${byName.split('/').pop()}`, `/user:${user}`, '*', port && `/tcpport:${port}`)], // Windows rejects guests
      ['macOS (Connect to Server)', user ? byName.replace('//', `//${encodeURIComponent(user)}@`) : byName],
    ];
  },
};

/**
 * renderConnection shows the lines for the first user among the rules.
 * @param {Share} share
 * @param {Rule[]} rules
 */
export function renderConnection({ id, name, protocol, locations = [] }, rules) {
  const urls = locations.map(location => location.url);
  if (!urls.length) return h('p', { class: 'empty' }, 'The share is not exported at the moment.');
  const logins = rules.filter(rule => rule.kind === 'user').map(loginOf);
  const user = logins[0] ?? (rules.some(rule => rule.kind === 'ip') ? '' : 'USER');
  const byName = urls.find(url => !url.includes(id)) ?? urls[0];
  const lines = [...(instructions[protocol]?.({ byID: urls[0], byName, name, user }) ?? []), ...urls.map((url, i) => [urls.length > 1 ? `Location ${i + 1}` : 'Location', url])];
  return [
    h('dl', { class: 'lines' }, lines.map(([label, text]) => (text ? h('div', {}, h('dt', {}, label), h('dd', {}, renderCopyable(text, `the text for ${label}`))) : null))),
    logins.length > 1 && h('p', { class: 'small' }, `Other users replace ${user} with their name from the access rules.`),
  ];
}

// How clients reach a share: its locations, and the command that mounts it on each system.

import { renderCopyable, shellQuote } from './command.js';
import { h } from './dom.js';

/** @typedef {{id: string, name: string, protocol: string, locations?: {url: string}[]}} Share */

/**
 * Each function returns pairs of a system and what to enter there. Mounts use the location with
 * the ID, which survives a rename.
 * @type {Record<string, (byID: string, byName: string, dir: string) => string[][]>}
 */
const instructions = {
  webdav: (url, _, dir) => [
    ['Linux', `mount -t davfs ${shellQuote(url)} ${dir}`],
    ['Windows', `net use Z: ${url} /user:USER *`],
    ['macOS (Connect to Server)', url],
  ],
  nfs(location, _, dir) {
    const [, host, port, path] = location.match(/^nfs:\/\/(.+):(\d+)(\/.*)$/) ?? [];
    const source = shellQuote(port ? `${host}:${path}` : location), options = port ? `hard,vers=4,port=${port}` : 'hard';
    return [['Linux', `mount -t nfs -o ${options} ${source} ${dir}`], ['macOS', `mount -t nfs -o ${options},resvport ${source} ${dir}`]];
  },
  smb(byID, byName, dir) {
    const { hostname, port, pathname } = new URL(byID.replace('smb:', 'https:')); // older browsers parse only known schemes
    return [
      ['Linux', `mount -t cifs -o username=USER,hard${port && `,port=${port}`} ${shellQuote(`//${hostname}${pathname}`)} ${dir}`],
      ['Windows', `net use Z: \\\\${hostname}\\${byName.split('/').pop()} /user:USER *${port && ` /tcpport:${port}`}`],
      ['macOS (Connect to Server)', byName],
    ];
  },
};

/** @param {Share} share */
export function renderConnection({ id, name, protocol, locations = [] }) {
  const urls = locations.map(location => location.url);
  if (!urls.length) return h('p', { class: 'empty' }, 'The share is not exported at the moment.');
  const byName = urls.find(url => !url.includes(id)) ?? urls[0];
  const lines = [...(instructions[protocol]?.(urls[0], byName, shellQuote(`/mnt/${name}`)) ?? []), ...urls.map((url, i) => [urls.length > 1 ? `Location ${i + 1}` : 'Location', url])];
  return h('dl', { class: 'lines' }, lines.map(([label, text]) => h('div', {}, h('dt', {}, label), h('dd', {}, renderCopyable(text, `the text for ${label}`)))));
}

// Ties the page together: who is logged in, which page is shown, and what all pages have in common.

import { perform } from './act.js';
import { actions } from './actions.js';
import * as cluster from './cluster.js';
import { announce, h } from './dom.js';
import * as lists from './lists.js';
import { follow } from './live.js';
import { leave, login, session as loadSession } from './login.js';
import * as node from './node.js';
import * as share from './share.js';

const main = document.getElementById('main');
const connection = document.getElementById('connection');
const pages = { cluster, shares: lists.shares, volumes: lists.volumes, snapshots: lists.snapshots, groups: lists.groups, tasks: lists.tasks, events: lists.events };
const details = { share, volume: share, node };

/** @type {import('./login.js').Session} */
let session = {};
let stop = () => {};
let wait = 0;
let others = []; // consoles of other nodes, for when this one is gone

// route reads #/shares or #/share/ID. Who is bound to a project does not see the cluster.
function route() {
  const [, kind, id] = location.hash.split('/');
  if (id && details[kind]) return { page: details[kind], kind, id: decodeURIComponent(id) };
  const first = session.project ? 'shares' : 'cluster';
  const name = pages[kind] && !(kind === 'cluster' && session.project) ? kind : first;
  return { page: pages[name], kind: name };
}

function open() {
  stop();
  const at = route();
  menu(at.kind);
  document.title = `${at.page.title(at)} · Cairn`;
  main.replaceChildren();
  at.page.build?.(main, session);
  stop = follow(at.page.wants(session, at), {
    draw(answers, events) {
      remember(answers);
      at.page.draw(main, answers, events, session, at);
    },
    state: connected,
    ended: () => enter({}),
  });
}

function menu(current) {
  const list = document.getElementById('pages');
  const names = Object.keys(pages).filter(name => !(name === 'cluster' && session.project));
  list.replaceChildren(...names.map(name => h('li', {}, h('a', {
    href: `#/${name}`, 'aria-current': (name === current || name === `${current}s` || name === 'cluster' && current === 'node') && 'page',
  }, pages[name].title({})))));
}

function remember(answers) {
  const nodes = answers.map(answer => answer.value?.nodes).find(Boolean);
  if (nodes) others = nodes.filter(one => one.state === 'up' && one.httpAddress && one.httpAddress !== location.host);
}

// connected tells of a connection that is lost, unless it is back at once.
function connected(up) {
  if (!up) {
    wait ||= setTimeout(lost, 1500);
    return;
  }
  clearTimeout(wait);
  wait = 0;
  if (!connection.hidden) {
    connection.hidden = true;
    connection.replaceChildren();
    announce('The connection is back.');
  }
}

function lost() {
  connection.hidden = false;
  connection.replaceChildren(
    `${location.host} does not answer. What you see is the last that it told; the page goes on as soon as it can. `,
    ...(others.length ? ['Other nodes: ', ...others.flatMap(one => [h('a', { href: `https://${one.httpAddress}/console/${location.hash}` }, one.name), ' '])] : []),
  );
}

// enter shows the console to who is logged in, and the way in to others.
function enter(newest) {
  session = newest;
  stop();
  stop = () => {};
  const corner = document.getElementById('session');
  if (!session.user) {
    corner.replaceChildren();
    document.getElementById('pages').replaceChildren();
    document.title = 'Log in · Cairn';
    connected(true);
    return login(main, session, enter);
  }
  const out = h('button', { type: 'button' }, 'Log out');
  out.addEventListener('click', async () => {
    await leave();
    location.reload();
  });
  corner.replaceChildren(h('span', { class: 'small' }, [session.user, session.role !== session.user && `, ${session.role}`, session.project && ` of ${session.project}`].filter(Boolean).join('')), out);
  open();
}

// What elements do that dom.js draws anew.
document.addEventListener('click', async event => {
  const target = /** @type {HTMLElement} */ (event.target);
  if (target.closest?.('.skip')) { // the part of the address behind # is the page
    event.preventDefault();
    return main.focus();
  }
  const act = /** @type {HTMLElement} */ (target.closest?.('[data-act]'));
  if (act) return perform(actions[act.dataset.act], JSON.parse(act.dataset.on), session);
  const button = /** @type {HTMLElement} */ (target.closest?.('[data-copy]'));
  if (!button) return;
  await navigator.clipboard.writeText(button.dataset.copy);
  announce('Copied');
  button.classList.add('copied');
  setTimeout(() => button.classList.remove('copied'), 1000);
});

window.addEventListener('hashchange', async () => {
  if (location.hash.startsWith('#login=')) return enter(await loadSession());
  if (!location.hash.startsWith('#/') || !session.user) return;
  open();
  main.focus();
  announce(document.title);
});

enter(await loadSession());

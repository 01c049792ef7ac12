// Entry point: handles the session, routing, and the elements that all pages share.

import { actionButton, openActionDialog } from './act.js';
import { announce, h, updateChildren } from './dom.js';
import { drawHealth, healthCall } from './health.js';
import { subscribe } from './live.js';
import { logout, renderLogin, loadSession } from './login.js';
import { actionsByName, details, menu } from './site.js';
import { actions as userActions } from './users.js';

const main = document.getElementById('main');
const connection = document.getElementById('connection');
const pages = Object.assign({}, ...Object.values(menu));

/** @type {import('./login.js').Session} */
let session = {};
let stop = () => {};
let noticeTimer = 0;
let lossReason = '';
let otherNodes = []; // other nodes, whose consoles are offered if this node stops responding

// pageNames lists the pages that the user may open.
const pageNames = () => Object.keys(pages).filter(name => pages[name].isVisible?.(session) ?? true);

// parseRoute parses #/shares or #/share/ID.
function parseRoute() {
  const [, kind, id] = location.hash.split('/');
  if (id && details[kind]) return { page: details[kind], kind, id: decodeURIComponent(id) };
  const name = pageNames().includes(kind) ? kind : pageNames()[0];
  return { page: pages[name], kind: name };
}

function openPage() {
  stop();
  document.querySelector('dialog')?.close(); // a link in a dialog leads to another page
  document.getElementById('health').removeAttribute('open');
  const at = parseRoute();
  renderMenu(at.kind);
  document.title = `${at.page.title(at)} · Cairn`;
  main.replaceChildren();
  at.page.build?.(main, session);
  const subscription = at.page.subscription(session, at);
  stop = subscribe({ ...subscription, calls: [healthCall, ...subscription.calls] }, {
    draw([health, ...answers], events) {
      if (health.value || health.error) drawHealth(health, answers.some(answer => answer.stale));
      rememberOtherNodes(answers);
      at.page.draw(main, answers, events, session, { ...at, health });
    },
    state: setConnectionState,
    ended: () => applySession({}),
  });
}

function renderMenu(current) {
  const visible = pageNames();
  const renderLink = name => h('li', {}, h('a', {
    href: `#/${name}`, 'aria-current': (name === current || name === `${current}s` || name === 'cluster' && ['node', 'config'].includes(current)) && 'page',
  }, pages[name].title({})));
  document.getElementById('pages').replaceChildren(...Object.entries(menu).map(([section, entries]) =>
    h('li', {}, h('span', { class: 'small' }, section), h('ul', {}, Object.keys(entries).filter(name => visible.includes(name)).map(renderLink)))));
  document.querySelector('#pages [aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'nearest' }); // the menu scrolls on a phone
}

function rememberOtherNodes(answers) {
  const nodes = answers.map(answer => answer.value?.nodes).find(Boolean);
  if (nodes) otherNodes = nodes.filter(one => one.state === 'up' && one.httpAddress && one.httpAddress !== location.host);
}

// setConnectionState shows a notice if the connection stays lost for more than a moment.
function setConnectionState(up, reason = '') {
  lossReason = reason;
  if (!up) {
    if (connection.hidden) noticeTimer ||= setTimeout(showConnectionLost, 1500);
    else showConnectionLost();
    return;
  }
  clearTimeout(noticeTimer);
  noticeTimer = 0;
  if (!connection.hidden) {
    connection.hidden = true;
    connection.replaceChildren();
    announce('The connection is restored.');
  }
}

function showConnectionLost() {
  connection.hidden = false;
  updateChildren(connection,
    lossReason ? `Live updates do not arrive: ${lossReason}. ` : `${location.host} does not respond. `,
    'This page shows the last data received and reconnects automatically. ',
    ...(otherNodes.length ? ['Other nodes: ', ...otherNodes.flatMap(one => [h('a', { href: `https://${one.httpAddress}/console/${location.hash}` }, one.name), ' '])] : []),
  );
}

// applySession shows the console to a logged-in user, and the login page otherwise.
function applySession(newest) {
  session = newest;
  stop();
  stop = () => {};
  const corner = document.getElementById('session');
  if (!session.user) {
    corner.replaceChildren();
    drawHealth({ value: null, error: null }, false);
    document.getElementById('pages').replaceChildren();
    document.title = 'Log in · Cairn';
    setConnectionState(true);
    return renderLogin(main, session, applySession);
  }
  const out = h('button', { type: 'button' }, 'Log out');
  out.addEventListener('click', async () => {
    await logout();
    location.reload();
  });
  corner.replaceChildren(h('span', { class: 'small' }, [session.user, session.role !== session.user && `, ${session.role}`, session.project && ` of ${session.project}`,
    ...Object.entries(session.grants ?? {}).filter(([project]) => project !== session.project).slice(0, 2).map(([project, role]) => `, ${role} of ${project}`)].filter(Boolean).join('')),
    session.method === 'password' && actionButton(session, userActions.changePassword, {}) || '', out);
  openPage();
}

// Clicks are handled by delegation, because dom.js replaces and reuses elements.
document.addEventListener('click', async event => {
  const target = /** @type {HTMLElement} */ (event.target);
  if (target.closest?.('.skip')) { // the URL fragment selects the page, so it must not change
    event.preventDefault();
    return main.focus();
  }
  const act = /** @type {HTMLElement} */ (target.closest?.('[data-act]'));
  if (act) return openActionDialog(actionsByName.get(act.dataset.act), JSON.parse(act.dataset.on), session);
  const button = /** @type {HTMLElement} */ (target.closest?.('[data-copy]'));
  if (!button) return;
  await navigator.clipboard.writeText(button.dataset.copy);
  announce('Copied');
  button.classList.add('copied');
  setTimeout(() => button.classList.remove('copied'), 1000);
});

window.addEventListener('hashchange', async () => {
  if (location.hash.startsWith('#login=')) return applySession(await loadSession());
  if (!location.hash.startsWith('#/') || !session.user) return;
  openPage();
  main.focus();
  announce(document.title);
});

applySession(await loadSession());

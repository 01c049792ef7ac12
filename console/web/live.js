// Receives a page's data as the node pushes it: API responses, rows of lists, and events.

import { callAPI, changeEvent } from './act.js';

const lookupPause = 5000; // milliseconds between two lookups that events cause

// WatchState holds the latest response to one call. For a list, it holds the rows by ID.
class WatchState {
  value = null;
  rows = new Map();
  whole = false;
  more = false;
  stale = false;
  error = null;
  #pendingRows = this.rows;
  #key;

  /** @param {string[]} key the fields that identify a row */
  constructor(key = ['id']) {
    this.#key = key;
  }

  // restart prepares for a new connection, which resends everything. The old rows stay visible until
  // the new list is complete.
  restart() {
    this.#pendingRows = this.whole ? new Map() : this.rows;
  }

  applyUpdate(update) {
    this.error = update.error ?? null;
    this.stale = update.stale ?? false;
    if (update.answer) this.value = update.answer;
    for (const row of update.rows ?? []) this.#pendingRows.set(this.#key.map(field => row[field] ?? '').join(' '), row);
    for (const id of update.gone ?? []) this.#pendingRows.delete(id);
    if (update.whole) {
      this.rows = this.#pendingRows;
      this.whole = true;
      this.more = update.more ?? false;
    }
  }
}

// createLookup returns a function that makes a call and stores the response in state. If the call is
// in progress, it is repeated once after a pause.
function createLookup({ call, request }, state, redraw, signal) {
  let isRunning = false, isOutdated = false;
  return async () => {
    isOutdated = true;
    if (isRunning) return;
    isRunning = true;
    while (isOutdated && !signal.aborted) {
      isOutdated = false;
      state.applyUpdate(await callAPI(call, request, signal));
      redraw();
      if (isOutdated) await new Promise(resolve => setTimeout(resolve, lookupPause));
    }
    isRunning = false;
  };
}

// subscribe streams a page's data until the returned function is called. subscription specifies:
//   calls: [{call, request, key, fields}], as in console/watch.go
//   lookup: {call, request, repeatOn}, for a call that is too slow to watch. It is repeated after an
//     action, and after an event whose kind starts with repeatOn. Its response is the last answer
//   history, project, resource: the number of past events, and the event filter
// It calls draw(answers, events) after a change, with the newest event first. It calls state(up)
// when the connection is lost or restored, and ended() when the session has ended.
export function subscribe(subscription, { draw, state, ended }) {
  /** @type {WatchState[]} */
  const answers = subscription.calls.map(call => new WatchState(call.key));
  const events = new Map();
  let source = null, frame = 0, retry = 0;
  const closing = new AbortController();

  const query = new URLSearchParams(subscription.calls.map(call => ['watch', JSON.stringify(call)]));
  for (const key of ['history', 'project', 'resource']) if (subscription[key]) query.set(key, subscription[key]);

  const redraw = () => {
    frame ||= requestAnimationFrame(() => {
      frame = 0;
      if (!closing.signal.aborted) draw(answers, [...events.values()].reverse());
    });
  };

  const { lookup } = subscription;
  if (lookup) answers.push(new WatchState());
  const repeatLookup = lookup ? createLookup(lookup, answers.at(-1), redraw, closing.signal) : () => {};

  const connect = () => {
    clearTimeout(retry);
    if (closing.signal.aborted || source || document.hidden) return;
    source = new EventSource(`live?${query}`);
    source.addEventListener('open', () => {
      answers.forEach(answer => answer.restart());
      state(true);
      repeatLookup();
    });
    source.addEventListener('update', message => {
      const update = JSON.parse(message.data);
      answers[update.watch].applyUpdate(update);
      redraw();
    });
    source.addEventListener('event', message => {
      const event = JSON.parse(message.data);
      events.set(event.seq, event);
      if (lookup && event.kind.startsWith(lookup.repeatOn)) repeatLookup();
      if (events.size > 1000) events.delete(events.keys().next().value);
      redraw();
    });
    source.addEventListener('error', handleError);
  };

  // The browser reconnects automatically, unless the node rejected the request.
  const handleError = async () => {
    state(false);
    if (source?.readyState !== EventSource.CLOSED) return;
    disconnect();
    const session = await fetch('session').then(answer => answer.json()).catch(() => null);
    if (session && !session.user && !session.error) ended();
    else retry = setTimeout(connect, 1000);
  };

  const disconnect = () => {
    source?.close();
    source = null;
  };

  // Browsers allow few connections per host, so a hidden page closes its stream.
  const handleVisibilityChange = () => (document.hidden ? disconnect() : connect());

  document.addEventListener('visibilitychange', handleVisibilityChange, { signal: closing.signal });
  document.addEventListener(changeEvent, repeatLookup, { signal: closing.signal });
  connect();
  return () => {
    closing.abort();
    clearTimeout(retry);
    cancelAnimationFrame(frame);
    disconnect();
  };
}

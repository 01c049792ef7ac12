// Receives a page's data as the node pushes it: API responses, rows of lists, and events.

import { callAPI, changeEvent } from './act.js';

const lookupPause = 5000; // milliseconds between two lookups that events cause
const silenceTimeout = 20_000; // milliseconds without a message; the node sends one every five seconds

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

/**
 * explainRejection requests a stream again, because an EventSource does not report the response.
 * @param {string} url
 */
async function explainRejection(url) {
  const response = await fetch(url, { signal: AbortSignal.timeout(silenceTimeout) }).catch(() => null);
  if (!response || response.ok) {
    await response?.body?.cancel();
    return 'the response is not a stream of events';
  }
  const body = await response.json().catch(() => null);
  return body?.error?.message ?? `a proxy responds with status ${response.status}`;
}

// subscribe streams a page's data until the returned function is called. subscription specifies:
//   calls: [{call, request, key, fields}], as in console/watch.go
//   lookup: {call, request, repeatOn}, for a call that is too slow to watch. It is repeated after an
//     action, and after an event whose kind starts with repeatOn. Its response is the last answer
//   history, project, resource: the number of past events, and the event filter
// It calls draw(answers, events) after a change, with the newest event first. It calls
// state(up, reason) when data arrives or stops; the reason is empty if the node does not respond.
// It calls ended() when the session has ended.
export function subscribe(subscription, { draw, state, ended }) {
  /** @type {WatchState[]} */
  const answers = subscription.calls.map(call => new WatchState(call.key));
  const events = new Map();
  let source = null, frame = 0, retry = 0, watchdog = 0, reason = '';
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
    restartWatchdog();
    source.addEventListener('open', () => {
      answers.forEach(answer => answer.restart());
      repeatLookup();
    });
    // Only a message proves that the stream works: a proxy may pass the headers and hold the rest.
    for (const kind of ['update', 'event', 'alive']) {
      source.addEventListener(kind, () => {
        restartWatchdog();
        reason = '';
        state(true);
      });
    }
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
  const handleError = () => {
    if (source?.readyState === EventSource.CLOSED) reconnect(() => explainRejection(`live?${query}`), 1000);
    else state(false, reason);
  };

  const restartWatchdog = () => {
    clearTimeout(watchdog);
    watchdog = setTimeout(reconnect, silenceTimeout, () => 'the node responds, but its stream is silent. A proxy must not buffer /console/live', 0);
  };

  /**
   * @param {() => string | Promise<string>} explain returns the reason if other requests reach the node
   * @param {number} delay in milliseconds
   */
  const reconnect = async (explain, delay) => {
    disconnect();
    state(false, reason);
    const session = await fetch('session', { signal: AbortSignal.timeout(silenceTimeout) }).then(answer => answer.json()).catch(() => null);
    const found = session?.user ? await explain() : session?.error?.message ?? '';
    if (closing.signal.aborted || source) return; // the user has left the page, or has come back to it
    if (session && !session.user && !session.error) return ended();
    reason = found;
    state(false, reason);
    retry = setTimeout(connect, delay);
  };

  const disconnect = () => {
    clearTimeout(watchdog);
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

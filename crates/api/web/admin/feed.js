// What changes, also by others. A tab that is looked at waits for the server's change feed; a hidden one holds no connection, and reads on
// from the same cursor when it is shown again.

import * as api from "./api.js";
import { Shared } from "./shared.js";

/** The latest changes, as the feed has them; null where anything may have changed, so that all has to be read again. */
export const news = new Shared([]);
/** Publishes what this page has changed, ahead of the feed. */
export const announce = (changes) => news.set(changes.map((change) => ({ ...change, isOwn: true })));
/** Has all read again. */
export const reloadAll = () => news.publish(null);
/** Whether this server has a feed. On PostgreSQL the feed can be turned off, and a table that Citus distributes has none. */
export const isLive = new Shared(true);

/** The place in the feed, whatever is followed. */
let cursor = null;

const pause = (milliseconds) => new Promise((over) => { setTimeout(over, milliseconds); });

/** Once the page is seen. */
const seen = () => document.hidden && new Promise((shown) => {
  const look = () => {
    if (document.hidden) return;
    document.removeEventListener("visibilitychange", look);
    shown();
  };
  document.addEventListener("visibilitychange", look);
});

/** The signal of a request that ends when the page is hidden, or with another signal. */
function whileSeen(signal) {
  const stop = new AbortController();
  const options = { signal: stop.signal };
  document.addEventListener("visibilitychange", () => { if (document.hidden) stop.abort(); }, options);
  signal.addEventListener("abort", () => stop.abort(), options);
  return stop;
}

/** Notes the place of now, unless there is one: what is read after this misses nothing. */
export async function begin(prefix) {
  if (cursor !== null || !isLive.value) return;
  try {
    cursor = (await api.changes(prefix, null)).next_cursor;
  } catch (error) {
    if (error.status !== 501) throw error;
    isLive.set(false);
  }
}

/** Under the prefix `pubsub:` the feed also has published messages. They look like numbered keys that expire after one second. */
const isMessage = ({ type, key, updated_at, expires_at }) =>
  /:\d{1,4}$/.test(key) && (type === "expire" || Date.parse(expires_at) - Date.parse(updated_at) === 1000);

/** Tells the changes below a prefix until the signal comes. */
export async function follow(prefix, signal) {
  while (!signal.aborted && isLive.value) {
    await seen();
    const request = whileSeen(signal);
    try {
      await begin(prefix);
      const page = await api.changes(prefix, cursor, request.signal);
      if (signal.aborted) return;
      cursor = page.next_cursor;
      const changes = prefix.startsWith("pubsub:") ? page.changes.filter((change) => !isMessage(change)) : page.changes;
      if (changes.length) news.set(changes);
      // Under many writes a page of them comes at a time.
      await pause(page.changes.length ? 300 : 0);
    } catch (error) {
      // The feed keeps changes for some time only.
      if (error.status === 410) {
        cursor = null;
        await begin(prefix).catch(() => {});
        reloadAll();
      } else if (error.status === 501) isLive.set(false);
      else if (error.status === 403) return;
      else if (error.name !== "AbortError") await pause(2000);
    } finally {
      request.abort();
    }
  }
}

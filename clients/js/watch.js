/** The change feed, by long polling: a token can be sent, and any proxy passes it on. As an async iterator, and as a live list. */

import { backoffMs, sleep } from "./backoff.js";
import { Entry } from "./values.js";

/** How long the server holds a request. Proxies mostly allow a minute. */
const WAIT_SECONDS = 25;
const ANSWER_MS_MAX = (WAIT_SECONDS + 15) * 1000;
const SHOWN_KEYS_MAX = 100_000;

class Feed {
  #isCurrent = false;
  #isReached = false;
  /** Revisions of the entries that were shown before `current`: until then a change may follow an entry that has it already. */
  #shown = new Map();

  constructor(transport, options) {
    Object.assign(this, { transport, options, cursor: options.cursor });
  }

  /** The changes of the next page. `cursor` moves past them. */
  async next() {
    const page = await this.#page();
    this.cursor = page.next_cursor;
    this.#isCurrent &&= !page.reset;
    if (page.reset || this.#shown.size > SHOWN_KEYS_MAX) this.#shown.clear();
    const changes = page.changes.filter((change) => this.#isNew(change)).map((change) => changeOf(change, this.transport.asBytes));
    if (page.reset) changes.unshift({ type: "reset" });
    if (page.current && !this.#isCurrent) {
      changes.push({ type: "current" });
      this.#isCurrent = true;
      this.#shown.clear();
    }
    return changes;
  }

  async #page() {
    const { prefix, initial, keysOnly, signal, timeoutMs = ANSWER_MS_MAX, retries, onError } = this.options;
    for (let attempt = 0; ; attempt++) {
      // After an error the answer comes at once, and shows that the server is back.
      const wait = this.#isReached && !attempt ? Math.min(WAIT_SECONDS, Math.ceil(timeoutMs / 2000)) : 0;
      const query = { prefix, initial, keys_only: keysOnly, wait, cursor: this.cursor };
      const request = { query, isLongPoll: true, expects: "changes" };
      const sent = performance.now();
      try {
        const page = await this.transport.send("GET", "changes/", request, { signal, timeoutMs, retries });
        this.#isReached = true;
        // A server that is stopping, or a cache, holds no request.
        const isHasty = wait && !page.changes.length && page.next_cursor === this.cursor && performance.now() - sent < 500;
        if (isHasty) await sleep(backoffMs(2), signal);
        return page;
      } catch (error) {
        // A wrong URL ends a watch. A server that has answered, or asks to wait, comes back.
        if (!error?.isRetryable || !(this.#isReached || error.retryAfter || onError)) throw error;
        onError?.(error);
        await sleep(backoffMs(attempt, error), signal);
      }
    }
  }

  #isNew({ type, key, revision }) {
    if (this.#isCurrent || !this.options.initial) return true;
    const shown = this.#shown.get(key);
    if (revision < shown || (revision === shown && type === "put")) return false;
    if (type === "put") this.#shown.set(key, revision);
    else this.#shown.delete(key);
    return true;
  }
}

export function watch(transport, options) {
  const feed = new Feed(transport, options);
  // Kept from one loop over the watch to the next.
  let pending = [];
  return {
    cursor: feed.cursor,
    async *[Symbol.asyncIterator]() {
      for (;;) {
        if (!pending.length) pending = (await feed.next()).reverse();
        const change = pending.pop();
        // The cursor moves with the last change of a page, so that none is missed from it.
        if (!pending.length) this.cursor = feed.cursor;
        if (change) yield change;
      }
    },
  };
}

export function live(transport, prefix, show, { keysOnly, onError = console.error }) {
  const stop = new AbortController();
  const entries = new Map();
  let [isCurrent, isStale] = [false, false];
  const report = (error) => {
    isStale = true;
    if (!stop.signal.aborted) onError(error);
  };
  const feed = new Feed(transport, { prefix, keysOnly, initial: true, signal: stop.signal, onError: report });
  const follow = async () => {
    for (;;) {
      for (const { type, key, entry } of await feed.next()) {
        if (type === "reset") entries.clear();
        else if (entry) entries.set(key, entry);
        else entries.delete(key);
        isCurrent = type === "current" || (isCurrent && type !== "reset");
        isStale = true;
      }
      if (!isCurrent || !isStale || stop.signal.aborted) continue;
      isStale = false;
      show([...entries.values()].sort(byKey));
    }
  };
  follow().catch(report);
  return () => stop.abort();
}

/** The server's order: by code points, where `<` compares UTF-16. */
function byKey({ key: one }, { key: other }) {
  let at = 0;
  while (at < one.length && one[at] === other[at]) at++;
  return (one.codePointAt(at) ?? -1) - (other.codePointAt(at) ?? -1);
}

function changeOf({ type, ...wire }, asBytes) {
  return { type, key: wire.key, revision: wire.revision, entry: type === "put" ? new Entry(wire, asBytes) : null };
}

// @ts-check
// Finds growing queues among those that `/usage/` omits. It reports only the longest and the latest collections of each type, so busy
// collections of a constant length would hide a shorter one that grows.

import { readableWithin } from "../access.js";
import * as api from "../api.js";
import { kindOf, parseHead } from "../collections/heads.js";

/** @import { RankedKey, Usage } from "./usage.js" */
/** @typedef {{key: string, revision: number, content_type?: string}} Listed */
/** @typedef {RankedKey & {length: number, revision: number}} Queue */
/** @typedef {{time: number, queues: Map<string, Queue>}} Reading */

const QUEUE_TYPES = ["list", "zset", "stream"];
/** The number of collections of each type that `/usage/` reports as the longest. */
const RANKED = 10;
/** Only this many queues are measured, starting with the latest change. */
const QUEUES_MAX = 1000;
const PAGE_KEYS = 10_000;
const WINDOW_MS = 60_000;

/** Compares the lengths of queues from one scan to the next. */
export class GrowthSearch {
  /** @type {Listed[]} The queues that the current scan has found. */
  #listed = [];
  /** @type {Reading[]} */
  #readings = [];

  /**
   * Lists the queues among the keys of a usage page, unless that page has reported them all.
   * @param {{prefix: string, cursor?: string | null}} range The parameters with which the page was requested.
   * @param {Usage} page
   * @param {AbortSignal} signal
   */
  async addPage({ prefix, cursor }, { longest, next_cursor: end }, signal) {
    const mayOmitQueues = QUEUE_TYPES.some((type) => longest.filter((key) => key.type === type).length >= RANKED);
    if (!mayOmitQueues) return;

    // A listing needs a prefix that the token may read. All keys of a usage page are under the same one.
    const scope = readableWithin(prefix)?.find((/** @type {string} */ root) => longest[0].key.startsWith(root)) ?? prefix;
    let next = cursor?.startsWith(scope) ? cursor : "";
    do {
      /** @type {{results: Listed[], next_cursor: string}} */
      const page = await api.keys({ prefix: scope, cursor: next, end, limit: PAGE_KEYS }, signal);
      const queues = page.results.filter((entry) => QUEUE_TYPES.includes(kindOf(entry.content_type) ?? ""));
      this.#listed = [...this.#listed, ...queues].sort((one, other) => other.revision - one.revision).slice(0, QUEUES_MAX);
      next = page.next_cursor;
    } while (next);
  }

  /**
   * Ends a scan, and returns the queues that have grown in the last minute or since the previous scan. The largest gain comes first.
   * @returns {Promise<RankedKey[]>}
   */
  async finishScan() {
    const queues = await this.#measure(this.#listed.splice(0));
    const time = performance.now();
    const earlier = this.#readings.filter((reading) => reading.time > time - WINDOW_MS || reading === this.#readings.at(-1));
    this.#readings = [...earlier, { time, queues }];

    const gains = [...queues.values()].map((queue) => {
      const first = earlier.find((reading) => reading.queues.has(queue.key))?.queues.get(queue.key) ?? queue;
      return { queue, gain: queue.length - first.length };
    });
    return gains.filter(({ gain }) => gain > 0).sort((one, other) => other.gain - one.gain).map(({ queue }) => queue);
  }

  /**
   * Reads the lengths of the queues that have changed, and reuses the others.
   * @param {Listed[]} listed
   * @returns {Promise<Map<string, Queue>>}
   */
  async #measure(listed) {
    /** @type {Map<string, Queue>} */
    const queues = new Map();
    const changed = [];
    for (const { key, revision } of listed) {
      const known = this.#readings.at(-1)?.queues.get(key);
      if (known?.revision === revision) queues.set(key, known);
      else changed.push(key);
    }

    for await (const entry of api.entriesOf(changed)) {
      const { key, revision, content_type: type, value } = JSON.parse(entry);
      const head = parseHead(type, value);
      if (head) queues.set(key, { key, revision, type: head.kind, length: head.length, bytes: head.bytes ?? value.length });
    }
    return queues;
  }
}

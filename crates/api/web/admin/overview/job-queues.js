// @ts-check
// Finds and counts the job queues of the client libraries, which store each job under `queue:NAME:due:TIME:ID`.

import { may, prefixesOf } from "../access.js";
import * as api from "../api.js";
import { usePoll } from "./poll.js";
import { ROWS } from "./usage.js";

/** @import { Usage } from "./usage.js" */
/** @typedef {{length: number, isCapped: boolean}} Count */
/** @typedef {{minute: number, counts: Map<string, Count>, isComplete: boolean}} Reading The counts are by the prefix of each queue's jobs. */
/** @typedef {{readings: Reading[], notBefore: number}} History */
/** @typedef {Count & {name: string, prefix: string, perMinute?: number}} JobQueue */

const QUEUE = "queue:";
const DUE = ":due:";
const LAST_CHARACTER = "\u{10FFFF}";
/** Matches the prefix of a queue's failed jobs at the start of a key. */
const FAILED_JOBS = /^.*?queue:[^:]+:failed:/su;

/** The rest of a longer queue is skipped, so that it does not hide the queues after it. */
const JOBS_MAX = 50_000;
/** The most requests for one reading. Each covers up to 10,000 keys. */
const PAGES_MAX = 20;
/** A reading is followed by a pause of this many times its duration, so that an open tab adds little load. */
const PAUSE_PER_COST = 10;
/** One stalled request must not freeze the lengths for minutes. */
const PAUSE_MS_MAX = 20_000;

/**
 * Returns the prefix under which to look for the queues of a folder.
 * @param {string} folder
 * @returns {string}
 */
function rootOf(folder) {
  if (QUEUE.startsWith(folder)) return QUEUE;

  const [outer] = folder.split(QUEUE);
  return outer + QUEUE;
}

/**
 * Counts the jobs of the readable queues under `root`.
 * @param {string} root
 * @param {AbortSignal} signal
 * @returns {Promise<Reading>}
 */
async function countJobs(root, signal) {
  /** @type {Map<string, Count>} */
  const counts = new Map();
  /** @type {string | null | undefined} */
  let cursor = "";

  for (let pages = 0; pages < PAGES_MAX && cursor != null; pages += 1) {
    /** @type {Usage} */
    const page = await api.usagePage({ prefix: root, delimiter: DUE, cursor }, signal);
    cursor = page.next_cursor;

    for (const { prefix, keys } of page.folders) {
      const length = (counts.get(prefix)?.length ?? 0) + keys;
      const mayContinue = cursor?.startsWith(prefix) ?? false;
      const skipsRest = mayContinue && length >= JOBS_MAX;
      const isInterrupted = mayContinue && pages === PAGES_MAX - 1;
      counts.set(prefix, { length, isCapped: skipsRest || isInterrupted || !may("read", prefix) });
      if (skipsRest) cursor = prefix + LAST_CHARACTER;
    }

    // Failed jobs stay until someone deletes them, so they could use up all pages.
    const [failedJobs] = FAILED_JOBS.exec(cursor ?? "") ?? [];
    if (failedJobs) cursor = failedJobs + LAST_CHARACTER;
  }

  return { minute: performance.now() / 60_000, counts, isComplete: cursor == null };
}

/**
 * Adds a reading to those of the last minute, unless the pause after the previous reading still lasts.
 * @param {string} root
 * @param {History | undefined} history
 * @param {AbortSignal} signal
 * @returns {Promise<History>}
 */
async function addReading(root, history, signal) {
  const began = performance.now();
  if (history && began < history.notBefore) return history;

  const reading = await countJobs(root, signal);
  const ended = performance.now();
  const pauseMs = Math.min(PAUSE_MS_MAX, PAUSE_PER_COST * (ended - began));

  const recent = history?.readings.filter(({ minute }) => minute > reading.minute - 1) ?? [];
  return { readings: [...recent, reading], notBefore: ended + pauseMs };
}

/**
 * Returns the growth of a queue, or undefined if there are no two exact counts to compare.
 * @param {string} prefix
 * @param {Reading[]} readings
 * @returns {number | undefined}
 */
function growthPerMinute(prefix, readings) {
  const first = readings.at(0);
  const last = readings.at(-1);
  if (!first || !last || first === last) return undefined;

  // An empty queue has no keys, so it is missing even from a complete reading.
  const before = first.counts.get(prefix) ?? { length: 0, isCapped: !first.isComplete };
  const now = last.counts.get(prefix);
  if (!now || now.isCapped || before.isCapped) return undefined;

  // The `|| 0` replaces a negative zero.
  return Math.round((now.length - before.length) / (last.minute - first.minute)) || 0;
}

/**
 * Returns the fastest-growing and longest job queues in a folder. `omission` says why others may be missing.
 * @param {string} folder
 * @returns {{queues: JobQueue[], isLoading: boolean, omission?: string, error?: Error}}
 */
export function useJobQueues(folder) {
  const root = rootOf(folder);
  const mayReadAll = may("read", root);
  const mayReadSome = mayReadAll || prefixesOf("read").some((prefix) => prefix.startsWith(root));

  /** @type {(history: History | undefined, signal: AbortSignal) => Promise<History>} */
  const load = async (history, signal) => (mayReadSome ? addReading(root, history, signal) : { readings: [], notBefore: 0 });
  const { value: history, error } = usePoll(load, [root, mayReadSome]);
  const readings = history?.readings ?? [];
  const last = readings.at(-1);

  const inFolder = [...last?.counts ?? []].filter(([prefix]) => prefix.startsWith(folder));
  const queues = inFolder.map(([prefix, count]) => ({ ...count, prefix, name: prefix.slice(0, -DUE.length), perMinute: growthPerMinute(prefix, readings) }));
  const gain = (/** @type {JobQueue} */ { perMinute = 0 }) => Math.max(0, perMinute);
  queues.sort((one, other) => gain(other) - gain(one) || other.length - one.length);

  let omission;
  if (last && !last.isComplete) omission = "Some job queues may be missing, because there are too many keys to count.";
  else if (!mayReadAll) omission = "Job queues that this token cannot read are not shown.";

  return { queues: queues.slice(0, ROWS), isLoading: mayReadSome && !last, omission, error };
}

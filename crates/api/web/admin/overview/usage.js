// @ts-check
// Scans the keys under a prefix through `/usage/`, and sums the pages.

import * as api from "../api.js";
import { useEffect, useState } from "../preact.js";
import { GrowthSearch } from "./growth.js";

/** @import { Kind } from "../collections/heads.js" */
/** @typedef {{keys: number, bytes: number, keys_without_ttl: number}} Totals */
/** @typedef {Totals & {prefix: string}} Folder */
/** @typedef {{key: string, type: Kind | "string" | "json", bytes: number, length: number | null, pending?: number, updated_at?: string}} RankedKey */
/** @typedef {Totals & {folders: Folder[], largest: RankedKey[], longest: RankedKey[], active?: RankedKey[], has_more: boolean, next_cursor?: string | null}} Usage */
/** @typedef {{prefix: string, usage: Usage, keysMax: number, error?: Error}} Scan */

export const ROWS = 10;
/** A scan pauses after this many keys, so that opening the page does not add much load to a large store. */
const KEYS_UNASKED = 1_000_000;
/** A search for new collections follows a pause of this many times the duration of the previous search, so that it adds little load. */
const PAUSE_PER_COST = 50;
const PAUSE_MS_MIN = 3000;
const PAUSE_MS_MAX = 300_000;
/** @type {Usage} */
const EMPTY = { keys: 0, bytes: 0, keys_without_ttl: 0, folders: [], largest: [], longest: [], has_more: true };

/**
 * @param {Totals} one
 * @param {Totals} other
 * @param {number} sign Subtracts if it is -1.
 * @returns {Totals}
 */
export const add = (one, other, sign = 1) => ({
  keys: one.keys + sign * other.keys,
  bytes: one.bytes + sign * other.bytes,
  keys_without_ttl: one.keys_without_ttl + sign * other.keys_without_ttl,
});

/** @type {(one: {bytes: number}, other: {bytes: number}) => number} */
const largestFirst = (one, other) => other.bytes - one.bytes;

/** @type {(key: {type: string}, ranking: {type: string}[]) => number} */
export const placeInType = (key, ranking) => ranking.filter(({ type }) => type === key.type).indexOf(key);

/** @type {(ranking: RankedKey[]) => RankedKey[]} */
const firstOfEachType = (ranking) => ranking.filter((key) => placeInType(key, ranking) < ROWS);

/**
 * Keeps the largest folders and those of the new page. No other folder can grow, because the keys of a folder are adjacent.
 * @param {Usage} usage
 * @param {Usage} page
 * @returns {Usage}
 */
function addPage(usage, page) {
  const earlier = new Map(usage.folders.map((folder) => [folder.prefix, folder]));
  const folders = new Map([...earlier].slice(0, page.folders.length ? ROWS : Infinity));
  for (const folder of page.folders) folders.set(folder.prefix, { ...folder, ...add(folder, earlier.get(folder.prefix) ?? EMPTY) });
  return {
    ...page,
    ...add(usage, page),
    folders: [...folders.values()].sort(largestFirst),
    largest: [...usage.largest, ...page.largest].sort(largestFirst).slice(0, ROWS),
    longest: firstOfEachType([...usage.longest, ...page.longest].sort((one, other) => (other.length ?? 0) - (one.length ?? 0))),
    active: firstOfEachType([...usage.active ?? [], ...page.active ?? []].sort((one, other) => (other.updated_at ?? "").localeCompare(one.updated_at ?? ""))),
  };
}

/**
 * Repeats a scan in the background, and returns the collections that the latest one found, including those that grow.
 * @param {string} prefix
 * @param {boolean} isEnabled
 * @returns {RankedKey[]}
 */
export function useLatestCollections(prefix, isEnabled) {
  const [collections, show] = useState(/** @type {RankedKey[]} */ ([]));
  useEffect(() => {
    if (!isEnabled) return undefined;
    const stop = new AbortController();
    const growth = new GrowthSearch();
    const scan = async () => {
      let usage = EMPTY;
      while (usage.has_more && usage.keys < KEYS_UNASKED) {
        const range = { prefix, cursor: usage.next_cursor };
        const page = await api.usagePage(range, stop.signal);
        await growth.addPage(range, page, stop.signal);
        usage = addPage(usage, page);
      }

      const growing = firstOfEachType(await growth.finishScan());
      if (!stop.signal.aborted) show([...usage.longest, ...usage.active ?? [], ...growing]);
    };
    const repeat = async () => {
      const began = performance.now();
      // The next scan replaces one that fails.
      if (!document.hidden) await scan().catch(() => {});
      const pause = Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS_MIN, PAUSE_PER_COST * (performance.now() - began)));
      if (!stop.signal.aborted) timer = setTimeout(repeat, pause);
    };
    let timer = setTimeout(repeat, PAUSE_MS_MIN);
    return () => {
      stop.abort();
      clearTimeout(timer);
      show([]);
    };
  }, [prefix, isEnabled]);
  return collections;
}

/**
 * @param {string} firstPrefix
 * @returns {Scan & {isRunning: boolean, start: (prefix: string) => void, pause: () => void, resume: () => void}}
 */
export function useScan(firstPrefix) {
  /** @type {(prefix: string) => Scan} */
  const newScan = (prefix) => ({ prefix, usage: EMPTY, keysMax: KEYS_UNASKED });
  const [scan, update] = useState(newScan(firstPrefix));
  const { prefix, usage } = scan;
  const isRunning = usage.has_more && usage.keys < scan.keysMax && !scan.error;
  useEffect(() => {
    if (!isRunning) return undefined;
    const stop = new AbortController();
    api.usagePage({ prefix, cursor: usage.next_cursor }, stop.signal)
      .then((page) => ({ usage: addPage(usage, page) }), (error) => ({ error }))
      // The response must not undo a click that paused or replaced the scan.
      .then((result) => update((current) => (current === scan ? { ...scan, ...result } : current)));
    return () => stop.abort();
  }, [scan]);
  return {
    ...scan,
    isRunning,
    start: (folder) => update(newScan(folder)),
    pause: () => update({ prefix, usage, keysMax: 0 }),
    resume: () => update({ prefix, usage, keysMax: Infinity }),
  };
}

// @ts-check
// Shows the longest job queues and Redis collections with their growth.

import * as api from "../api.js";
import { parseHead } from "../collections/heads.js";
import { link } from "../place.js";
import { html, useRef } from "../preact.js";
import { escapeName } from "../redis/escapes.js";
import { visible } from "../words.js";
import { useJobQueues } from "./job-queues.js";
import { Panel, Table, compact, keyLink, typeName } from "./parts.js";
import { usePoll } from "./poll.js";
import { ROWS, placeInType, useLatestCollections } from "./usage.js";

/** @import { JobQueue } from "./job-queues.js" */
/** @import { RankedKey } from "./usage.js" */
/** @typedef {{minute: number, lengths: Map<string, number>}} Reading */
/** @typedef {{name: unknown, type: string, length: unknown, backlog: number, perMinute?: number}} Row */

const COLUMNS = { Name: "subject", Type: "optional", Length: "figure", "Per minute": "figure" };

/**
 * Adds the current lengths to the readings of the last minute.
 * @param {string[]} keys
 * @param {Reading[]} readings
 * @returns {Promise<Reading[]>}
 */
async function readLengths(keys, readings = []) {
  // A collection that has become empty no longer has a key.
  const lengths = new Map(keys.map((key) => [key, 0]));
  for await (const entry of api.entriesOf(keys)) {
    const { key, content_type: type, value } = JSON.parse(entry);
    lengths.set(key, parseHead(type, value)?.length ?? 0);
  }
  const minute = performance.now() / 60_000;
  return [...readings.filter((reading) => reading.minute > minute - 1), { minute, lengths }];
}

/**
 * Returns a row for each collection, and keeps its length up to date.
 * @param {RankedKey[]} collections
 * @returns {{rows: Row[], error?: Error}}
 */
function useCollectionRows(collections) {
  // Hashes are not polled, because reading the key of a hash returns all its fields.
  const keys = collections.filter(({ type }) => type !== "hash").map(({ key }) => key);
  // A new collection must not restart the readings of the others.
  const polled = useRef(keys);
  polled.current = keys;
  const { value: readings = [], error } = usePoll((/** @type {Reading[] | undefined} */ earlier) => readLengths(polled.current, earlier), [keys.length > 0]);

  const last = readings.at(-1);
  const perMinute = (/** @type {string} */ key) => {
    const first = readings.find(({ lengths }) => lengths.has(key));
    if (!first || !last?.lengths.has(key) || first === last) return undefined;
    return Math.round(((last.lengths.get(key) ?? 0) - (first.lengths.get(key) ?? 0)) / (last.minute - first.minute)) || 0;
  };

  const rows = collections.map(({ key, type, length, pending }) => ({
    name: keyLink(key),
    type: typeName(type),
    length: [(last?.lengths.get(key) ?? length)?.toLocaleString("en"), pending ? html`<div class="quiet">${compact(pending)} pending</div>` : ""],
    backlog: Math.max(length ?? 0, pending ?? 0),
    perMinute: perMinute(key),
  }));
  return { rows, error };
}

/** @type {(queue: JobQueue) => Row} */
const jobQueueRow = ({ name, prefix, length, isCapped, perMinute }) => ({
  // The list of jobs is not grouped, because the times in their keys contain colons.
  name: html`<a href=${link({ prefix, delimiter: "" })} title=${escapeName(name)}>${visible(name)}</a>`,
  type: "job queue",
  length: `${length.toLocaleString("en")}${isCapped ? "+" : ""}`,
  backlog: length,
  perMinute,
});

/**
 * Sorts the rows, and keeps all that are growing. The types take turns in the remaining rows, so that none hides another.
 * @param {Row[]} rows
 * @returns {Row[]}
 */
function rank(rows) {
  const gain = (/** @type {Row} */ { perMinute = 0 }) => Math.max(0, perMinute);
  const ranking = [...rows].sort((one, other) => gain(other) - gain(one) || other.backlog - one.backlog);

  const others = ranking.filter((row) => !gain(row)).sort((one, other) => placeInType(one, ranking) - placeInType(other, ranking));
  const hidden = others.slice(ROWS);
  return ranking.filter((row) => !hidden.includes(row));
}

/**
 * @param {number | undefined} perMinute
 * @returns {unknown}
 */
function growth(perMinute) {
  if (perMinute === undefined) return "–";
  return perMinute > 0 ? html`<strong class="growing">+${compact(perMinute)}</strong>` : compact(perMinute);
}

/**
 * @param {{folder: string, longest: RankedKey[], active?: RankedKey[], scope: unknown, isScanning: boolean, isScanned: boolean}} properties
 * @returns {unknown}
 */
export function Queues({ folder, longest, active = [], scope, isScanning, isScanned }) {
  const found = [...longest, ...active, ...useLatestCollections(folder, isScanned)];
  const watched = found.filter(({ key }, at) => found.findIndex((other) => other.key === key) === at);
  const collections = useCollectionRows(watched);
  const jobs = useJobQueues(folder);

  const ranking = rank([...collections.rows, ...jobs.queues.map(jobQueueRow)]);
  const rows = ranking.map(({ name, type, length, perMinute }) => [name, type, length, growth(perMinute)]);
  const isComplete = !isScanning && !jobs.isLoading;

  return html`<${Panel} id="queues" title="Longest queues and collections" aside=${scope} error=${collections.error ?? jobs.error}>
    <${Table} columns=${COLUMNS} rows=${rows} empty=${isComplete && "No queues or collections were found."} />
    ${jobs.queues.length > 0 && html`<p class="note">A job queue's length includes its delayed and running jobs, but not its failed jobs.</p>`}
    ${jobs.queues.some(({ isCapped }) => isCapped) && html`<p class="note">A length that ends in + is a minimum, so its growth is unknown.</p>`}
    ${jobs.omission && html`<p class="note">${jobs.omission}</p>`}
  <//>`;
}

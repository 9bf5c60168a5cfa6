// @ts-check
// Shows the largest folders and keys, and the longest collections with their growth.

import { home } from "../access.js";
import * as api from "../api.js";
import { KINDS, parseHead } from "../collections/heads.js";
import { html } from "../preact.js";
import { escapeName } from "../redis/escapes.js";
import { Meter } from "../rows.js";
import { counted, size, visible } from "../words.js";
import { Panel, Table, compact, keyLink } from "./parts.js";
import { usePoll } from "./poll.js";
import { ROWS, add, placeInType, useScan } from "./usage.js";

/** @import { RankedKey, Totals } from "./usage.js" */
/** @typedef {{minute: number, lengths: Map<string, number>}} Reading */

/** @type {(type: RankedKey["type"]) => string} */
const typeName = (type) => (type === "string" ? type : type === "json" ? "JSON" : KINDS[type].name);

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
 * @param {{longest: RankedKey[], active?: RankedKey[], scope: unknown, isScanning: boolean}} properties
 * @returns {unknown}
 */
function Queues({ longest, active = [], scope, isScanning }) {
  const watched = [...longest, ...active.filter(({ key }) => !longest.some((other) => other.key === key))];
  // Hashes are not polled, because reading the key of a hash returns all its fields.
  const keys = watched.filter(({ type }) => type !== "hash").map(({ key }) => key);
  const { value: readings = [], error } = usePoll((/** @type {Reading[] | undefined} */ earlier) => readLengths(keys, earlier), [JSON.stringify(keys)]);
  const [first, last] = [readings.at(0), readings.at(-1)];
  const perMinute = (/** @type {string} */ key) => {
    if (!first || !last?.lengths.has(key) || first === last) return undefined;
    return Math.round(((last.lengths.get(key) ?? 0) - (first.lengths.get(key) ?? 0)) / (last.minute - first.minute)) || 0;
  };
  const growth = (/** @type {string} */ key) => {
    const rate = perMinute(key);
    if (rate === undefined) return "–";
    return rate > 0 ? html`<strong class="growing">+${compact(rate)}</strong>` : compact(rate);
  };
  const gain = (/** @type {RankedKey} */ { key }) => Math.max(0, perMinute(key) ?? 0);
  const backlog = (/** @type {RankedKey} */ { length, pending }) => Math.max(length ?? 0, pending ?? 0);
  const ranking = [...watched].sort((one, other) => gain(other) - gain(one) || backlog(other) - backlog(one));
  // Every growing collection is shown. The types take turns in the remaining rows, so that none hides another.
  const others = ranking.filter((key) => !gain(key)).sort((one, other) => placeInType(one, ranking) - placeInType(other, ranking));
  const hidden = others.slice(ROWS);
  const rows = ranking.filter((key) => !hidden.includes(key)).map(({ key, type, length, pending }) => [
    keyLink(key), typeName(type), [(last?.lengths.get(key) ?? length)?.toLocaleString("en"), pending ? html`<div class="quiet">${compact(pending)} pending</div>` : ""], growth(key),
  ]);
  return html`<${Panel} id="queues" title="Longest queues and collections" aside=${scope} error=${error}>
    <${Table} columns=${{ Key: "subject", Type: "optional", Length: "figure", "Per minute": "figure" }} rows=${rows} empty=${!isScanning && "No collections were found."} />
  <//>`;
}

/** @returns {unknown} */
export function Space() {
  const { prefix, usage, error, isRunning, start, pause, resume } = useScan(home());
  /** @type {(name: unknown, totals: Totals) => unknown[]} */
  const row = (name, { keys, bytes, keys_without_ttl: lasting }) => [
    name, html`<div><${Meter} part=${bytes} whole=${usage.bytes} /></div>`, size(bytes), keys.toLocaleString("en"), lasting.toLocaleString("en"),
  ];
  const folders = usage.folders.slice(0, ROWS);
  const rows = folders.map((folder) => row(
    html`<button type="button" class="plain" title=${escapeName(folder.prefix)} onClick=${() => start(folder.prefix)}>${visible(folder.prefix)}</button>`, folder));
  const rest = folders.reduce((left, folder) => add(left, folder, -1), /** @type {Totals} */ (usage));
  if (rest.keys) rows.push(row(html`<em>${folders.length ? "Other keys" : "All keys"}</em>`, rest));

  const scope = html`<span>${prefix && html` under <code>${visible(prefix)}</code>`}${usage.has_more && " so far"}</span>`;
  const [label, action] = isRunning ? ["Stop", pause] : usage.has_more ? ["Continue", resume] : ["Scan again", () => start(prefix)];
  const controls = html`
    <span>${size(usage.bytes)} in ${counted(usage.keys, "key")}${scope}</span>
    ${prefix !== home() && html`<button type="button" onClick=${() => start(home())}>All folders</button>`}
    <button type="button" id="scan" onClick=${action}>${label}</button>`;
  const empty = isRunning ? "Scanning…" : "No keys were found.";
  return html`
    <${Panel} id="space" title="Space by folder" aside=${controls} error=${error}>
      <${Table} columns=${{ Folder: "subject", Share: "share optional", Size: "figure", Keys: "figure", "No TTL": "figure" }} rows=${rows} empty=${empty} />
    <//>
    <div class="panels">
      <${Queues} longest=${usage.longest} active=${usage.active} scope=${scope} isScanning=${isRunning} />
      <${Panel} id="largest" title="Largest keys" aside=${scope}>
        <${Table} columns=${{ Key: "subject", Type: "optional", Size: "figure" }} empty=${empty}
          rows=${usage.largest.map(({ key, type, bytes }) => [keyLink(key), typeName(type), size(bytes)])} />
      <//>
    </div>`;
}

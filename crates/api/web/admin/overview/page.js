// @ts-check
// The Overview page, which shows the state of the server. It requests only what the token may read.

import { has } from "../access.js";
import * as api from "../api.js";
import { link } from "../place.js";
import { html } from "../preact.js";
import { ago, counted, duration, size } from "../words.js";
import { Charts } from "./charts.js";
import { Console } from "./console.js";
import { cacheHitRate, record } from "./metrics.js";
import { Forbidden, percent } from "./parts.js";
import { usePoll } from "./poll.js";
import { SlowLog } from "./slow-log.js";
import { Space } from "./space.js";

/** @import { History, Point, Samples } from "./metrics.js" */
/**
 * @typedef {object} Health
 * @property {{backend: string, problem?: string, disk_used_bytes?: number, disk_free_bytes?: number}} storage
 * @property {object} [cache]
 * @property {{replication_enabled: boolean, total_nodes: number, healthy_nodes: number, has_quorum: boolean, role: string}} cluster
 * @property {{behind_seconds: number, last_snapshot_at: string | null, problem: string | null}} [archive]
 */
/** @typedef {{value: unknown, detail?: string, isBad?: boolean}} Fact */

/** @type {Record<string, (health: Health, samples?: Samples, points?: Point[]) => Fact>} */
const FACTS = {
  Disk({ storage: { backend, disk_used_bytes: used, disk_free_bytes: free } }, samples) {
    const value = used == null ? "–" : size(used);
    if (free == null) return { value, detail: backend === "postgres" ? "Stored in PostgreSQL" : "" };
    // The alert KvstoreDiskFills uses the same margin.
    return { value, detail: `${size(free)} free`, isBad: free < 2 * (samples?.get("kvstore_disk_threshold_bytes") ?? 0) };
  },
  Memory(_, samples) {
    const resident = samples?.get("process_resident_memory_bytes");
    if (!resident) return { value: "–", detail: has("metrics") ? "" : "Needs the metrics permission" };
    return { value: size(resident), detail: counted(samples?.get("kvstore_connections") ?? 0, "open connection") };
  },
  // The title avoids the word "cache", which users take for their keys under `--cache-prefix`.
  "Reads from RAM"({ storage, cache }, samples, points = []) {
    if (!has("metrics")) return { value: "–", detail: "Needs the metrics permission" };
    const isPostgres = storage.backend === "postgres";
    if (isPostgres && !cache) return { value: "Off", detail: "No Redis cache" };

    const rate = cacheHitRate(points);
    const detail = isPostgres ? "From Redis instead of PostgreSQL" : `${size(samples?.get("kvstore_entry_cache_bytes") ?? 0)} of recent entries`;
    return { value: rate === null ? "–" : percent(rate), detail };
  },
  Nodes({ storage, cluster: { replication_enabled: isCluster, healthy_nodes: healthy, total_nodes: total, has_quorum: hasQuorum, role } }) {
    if (storage.backend === "postgres") return { value: "This node", detail: "Others may share its database" };
    if (!isCluster) return { value: "Single node", detail: "No replication" };
    const value = html`<a href=${link({ view: "nodes" })}>${healthy} of ${total} up</a>`;
    return { value, detail: hasQuorum ? `This node: ${role}` : "No quorum", isBad: healthy < total || !hasQuorum };
  },
  Archive({ archive, storage, cluster }) {
    if (!archive) return { value: "Off", detail: storage.backend === "postgres" ? "Use PostgreSQL's backups" : "Enable it with --archive" };
    if (archive.problem) return { value: "Problem", detail: archive.problem, isBad: true };
    // A follower always reports that it is not behind.
    if (cluster.replication_enabled && cluster.role !== "leader") return { value: "On", detail: "Only the leader reports its state" };
    const detail = archive.last_snapshot_at ? `Last snapshot ${ago(archive.last_snapshot_at)}` : "No snapshot yet";
    return { value: archive.behind_seconds >= 1 ? `${duration(archive.behind_seconds)} behind` : "Up to date", detail };
  },
};

/**
 * Describes the keys under `--cache-prefix`. Only a server that has them reports their metrics.
 * @param {Samples | undefined} samples
 * @param {Health | null} health
 * @returns {[string, Fact][]}
 */
function evictionFacts(samples, health) {
  const limit = samples?.get("kvstore_evictable_limit_bytes");
  if (!samples || !health || limit === undefined) return [];
  if (health.cluster.replication_enabled && health.cluster.role !== "leader") {
    return [["Evictable keys", { value: "On", detail: "Only the leader reports their size" }]];
  }
  const evicted = counted(samples.get("kvstore_evicted_keys_total") ?? 0, "key");
  return [["Evictable keys", { value: size(samples.get("kvstore_evictable_bytes") ?? 0), detail: `Limit ${size(limit)}, ${evicted} evicted` }]];
}

/** @type {(history: History | undefined, signal: AbortSignal) => Promise<History>} */
const readMetrics = async (history, signal) => record(history, has("metrics") ? await api.metrics(signal) : "", Date.now() / 1000);

/**
 * @param {{health: Health | null}} properties
 * @returns {unknown}
 */
export function Overview({ health }) {
  const { value: history, error } = usePoll(readMetrics, []);
  /** @type {[string, Fact][]} */
  const described = Object.entries(FACTS).map(([title, describe]) => [title, health ? describe(health, history?.samples, history?.points) : { value: "–" }]);
  const facts = [...described, ...evictionFacts(history?.samples, health)].map(([title, { value, detail, isBad }]) => {
    return html`<div class="panel"><dt>${title}</dt><dd><strong class=${isBad ? "bad" : ""}>${value}</strong>${detail}</dd></div>`;
  });
  return html`<main class="overview">
    <h1 class="hidden">Overview</h1>
    ${health?.storage.problem && html`<p class="panel bad" role="alert">${health.storage.problem}</p>`}
    <dl class="panels summary">${facts}</dl>
    ${has("metrics") ? html`<${Charts} points=${history?.points} error=${error} />` : html`<${Forbidden} id="rates" title="Requests" permission="metrics" />`}
    ${has("read") ? html`<${Space} />` : html`<${Forbidden} id="space" title="Space by folder" permission="read" />`}
    ${has("admin") ? html`<${SlowLog} />` : html`<${Forbidden} id="slow-log" title="Slow log" permission="admin" />`}
    <${Console} />
  </main>`;
}

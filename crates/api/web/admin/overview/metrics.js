// @ts-check
// Computes rates and latencies from consecutive responses of `/metrics`.

import { POLL_MS } from "./poll.js";

/** @typedef {Map<string, number>} Samples The keys are series, including their labels. */
/** @typedef {"http" | "redis" | "httpLatency" | "redisLatency" | "rejected" | "redisErrors" | "cacheHits" | "cacheMisses"} Measure */
/** @typedef {{time: number, reasons?: string[], isOtherProcess?: boolean} & Partial<Record<Measure, number | null>>} Point */
/** @typedef {{samples: Samples, points: Point[]}} History */

const KEPT_SECONDS = 600;
const HIT_RATE_SECONDS = 60;
/** After a longer pause, as in a hidden tab, the charts show a gap instead of an average. */
const GAP_SECONDS = (10 * POLL_MS) / 1000;
/** Probes and the monitoring requests of this page are not application traffic. The calls in a list are counted separately. */
const MONITORING = /operation="(?:head_)?(?:metrics|health|livez|readyz|leads|asset|read_access|read_usage|read_slow_log|calls)"/u;
/** A watcher waits on purpose, so its requests would hide the latency of all others. */
const WAITING = /operation="(?:head_)?changes"/u;

/**
 * @param {string} text
 * @returns {Samples}
 */
const parse = (text) => new Map(Array.from(text.matchAll(/^(\w.*) (\S+)$/gmu), ([, series, value]) => [series, Number(value)]));

/**
 * Estimates the 99th percentile as Prometheus does, by interpolating within a bucket. Returns null if there were no requests.
 * The buckets are wide, so the estimate is limited to what the sum of the durations allows.
 * @param {[string, number][]} histogram
 * @returns {number | null}
 */
function percentile99(histogram) {
  const buckets = histogram.filter(([series]) => series.includes("_bucket{"));
  const sum = histogram.filter(([series]) => /^\w+_sum\b/u.test(series)).reduce((total, [, seconds]) => total + seconds, 0);
  /** @type {Map<number, number>} */
  const counts = new Map();
  for (const [series, count] of buckets) {
    const bound = Number(/\ble="([\d.]+)"/u.exec(series)?.[1] ?? Infinity);
    counts.set(bound, (counts.get(bound) ?? 0) + count);
  }
  const rank = 0.99 * (counts.get(Infinity) ?? 0);
  if (!rank) return null;
  const ranges = [...counts].sort(([one], [other]) => one - other).map(([upper, count], index, sorted) => {
    const [lower, below] = sorted[index - 1] ?? [0, 0];
    return { lower, upper, below, count };
  });
  const sumOfLowerBounds = ranges.reduce((total, range) => total + range.lower * (range.count - range.below), 0);
  const { lower, upper, below, count } = ranges[ranges.findIndex((range) => range.count >= rank)];
  if (upper === Infinity) return lower;
  const interpolated = ((upper - lower) * (rank - below)) / (count - below);
  const atOrAboveRank = count - Math.ceil(rank) + 1;
  return lower + Math.min(interpolated, Math.max(0, sum - sumOfLowerBounds) / atOrAboveRank);
}

/**
 * @param {Samples} before
 * @param {Samples} after
 * @param {number} seconds
 * @returns {Omit<Point, "time">}
 */
function measure(before, after, seconds) {
  const hasDecreased = [...before].some(([series, value]) => series.startsWith("kvstore_requests_total{") && (after.get(series) ?? 0) < value);
  if (hasDecreased || before.get("process_start_time_seconds") !== after.get("process_start_time_seconds")) return { isOtherProcess: true };
  /** @type {(name: string) => [string, number][]} */
  const increases = (name) => [...after].filter(([series]) => series.startsWith(`kvstore_${name}`) && !MONITORING.test(series))
    .map(([series, value]) => [series, value - (before.get(series) ?? 0)]);
  const rate = (/** @type {[string, number][]} */ all) => all.reduce((sum, [, count]) => sum + count, 0) / seconds;
  const commands = increases("redis_commands_total");
  const rejections = increases("refusals_total").filter(([, count]) => count > 0);
  return {
    http: rate(increases("requests_total")),
    redis: rate(commands),
    httpLatency: percentile99(increases("request_duration_seconds").filter(([series]) => !WAITING.test(series))),
    redisLatency: percentile99(increases("redis_run_duration_seconds")),
    rejected: rate(rejections),
    redisErrors: rate(commands.filter(([series]) => series.includes('result="error"'))),
    // A node has either an entry cache or, on PostgreSQL, a Redis cache.
    cacheHits: rate([...increases("entry_cache_hits_total"), ...increases("cache_hits_total")]),
    cacheMisses: rate([...increases("entry_cache_misses_total"), ...increases("cache_misses_total")]),
    reasons: rejections.map(([series]) => /reason="(\w+)"/u.exec(series)?.[1] ?? series),
  };
}

/**
 * Adds a response of `/metrics` to the history.
 * @param {History | undefined} history
 * @param {string} text
 * @param {number} time Unix time in seconds.
 * @returns {History}
 */
export function record(history, text, time) {
  const samples = parse(text);
  const points = history?.points.filter((point) => point.time > time - KEPT_SECONDS && point.time < time) ?? [];
  const seconds = time - (points.at(-1)?.time ?? -Infinity);
  return { samples, points: [...points, { time, ...(history && seconds < GAP_SECONDS && measure(history.samples, samples, seconds)) }] };
}

/**
 * Returns the share of the last minute's reads that the cache has served, or null if there were none.
 * @param {Point[]} points
 * @returns {number | null}
 */
export function cacheHitRate(points) {
  const now = points.at(-1)?.time ?? 0;
  const recent = points.filter((point) => point.time > now - HIT_RATE_SECONDS);
  const hits = recent.reduce((sum, point) => sum + (point.cacheHits ?? 0), 0);
  const misses = recent.reduce((sum, point) => sum + (point.cacheMisses ?? 0), 0);
  return hits + misses > 0 ? hits / (hits + misses) : null;
}

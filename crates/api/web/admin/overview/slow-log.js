// @ts-check
// Shows the slow log of the node that serves the page.

import { access } from "../access.js";
import * as api from "../api.js";
import { html } from "../preact.js";
import { exact, shortAgo, visible } from "../words.js";
import { Panel, Table, latency } from "./parts.js";
import { usePoll } from "./poll.js";

/**
 * @typedef {{time: string, duration_micros: number, protocol: "http" | "redis", operation: string, commands: number}
 *   & Record<"key" | "client" | "client_name" | "token", string | null>} Entry
 */

const COLUMNS = { Time: "", Duration: "figure", Operation: "", Key: "wraps", Client: "wraps", Token: "" };

/**
 * @param {Entry} entry
 * @returns {unknown[]}
 */
const cells = ({ time, duration_micros: micros, protocol, operation, commands, key, client, client_name: name, token }) => [
  html`<span class="quiet" title=${exact(time)}>${shortAgo(time)}</span>`,
  html`<strong>${latency(micros / 1e6)}</strong>`,
  html`<span class="tag">${protocol === "http" ? "HTTP" : "Redis"}</span> <code>${operation}</code>
    ${commands > 1 && html`<span class="quiet"> and ${commands - 1} more</span>`}`,
  key && html`<code>${visible(key)}</code>`,
  (name || client) && html`${name && html`<bdi>${visible(name)}</bdi> `}<span class="quiet">${client}</span>`,
  token === "-" ? access.value?.token_required && "Root token" : token,
];

/** @returns {unknown} */
export function SlowLog() {
  /** @type {{value?: {threshold_micros: number, entries: Entry[]}, error?: Error}} */
  const { value: log, error } = usePoll((_, signal) => api.slowLog(signal), []);
  return html`<${Panel} id="slow-log" title="Slow log" error=${error} aside=${log && `${latency(log.threshold_micros / 1e6)} or longer on this node`}>
    <${Table} columns=${COLUMNS} rows=${log?.entries.map(cells) ?? []} empty=${log && "No slow requests have been recorded."} />
  <//>`;
}

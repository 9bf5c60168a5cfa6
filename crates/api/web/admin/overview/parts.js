// @ts-check
// The components and number formats that the sections of the Overview page share.

import { home } from "../access.js";
import { KINDS } from "../collections/heads.js";
import { link } from "../place.js";
import { html } from "../preact.js";
import { escapeName } from "../redis/escapes.js";
import { visible } from "../words.js";

/** @import { RankedKey } from "./usage.js" */

/** @type {(type: RankedKey["type"]) => string} */
export const typeName = (type) => (type === "string" ? type : type === "json" ? "JSON" : KINDS[type].name);

/** Formats a number such as "12.3K". */
export const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;

/** Formats a fraction such as "99.5%". */
export const percent = new Intl.NumberFormat("en", { style: "percent", maximumFractionDigits: 1 }).format;

/**
 * @param {number} seconds
 * @returns {string}
 */
export const latency = (seconds) => (seconds < 0.9995 ? `${compact(seconds * 1000)} ms` : `${compact(seconds)} s`);

/**
 * Formats a percentile of a histogram, whose buckets justify no more than two digits.
 * @param {number} seconds
 * @returns {string}
 */
export const estimatedLatency = (seconds) => latency(Number(seconds.toPrecision(2)));

/**
 * @param {{id: string, title: string, aside?: unknown, error?: Error, children: unknown}} properties
 * @returns {unknown}
 */
export const Panel = ({ id, title, aside, error, children }) => html`<section id=${id} class="panel" aria-labelledby=${`${id}-title`}>
  <header><h2 id=${`${id}-title`}>${title}</h2><div class="quiet">${aside}</div></header>
  ${error && html`<p class="bad" role="alert">${error.message}</p>`}
  ${children}
</section>`;

/**
 * Replaces a panel that the token may not see.
 * @param {{id: string, title: string, permission: string}} properties
 * @returns {unknown}
 */
export const Forbidden = ({ id, title, permission }) =>
  html`<${Panel} id=${id} title=${title}><p class="quiet">This section needs a token with the <code>${permission}</code> permission.</p><//>`;

/**
 * `columns` maps each heading to the class of its cells. `empty` is the text to show if there are no rows.
 * @param {{columns: Record<string, string>, rows: unknown[][], empty?: string}} properties
 * @returns {unknown}
 */
export function Table({ columns, rows, empty }) {
  if (!rows.length) return html`<p class="quiet">${empty}</p>`;
  const styles = Object.values(columns);
  return html`<div class="scrolls"><table>
    <thead><tr>${Object.keys(columns).map((title, at) => html`<th scope="col" class=${styles[at]}>${title}</th>`)}</tr></thead>
    <tbody>${rows.map((cells) => html`<tr>${cells.map((cell, at) => html`<td class=${styles[at]}>${cell}</td>`)}</tr>`)}</tbody>
  </table></div>`;
}

/**
 * @param {string} key
 * @returns {unknown}
 */
export const keyLink = (key) => html`<a href=${link({ prefix: home(), key })} title=${escapeName(key)}>${visible(key)}</a>`;

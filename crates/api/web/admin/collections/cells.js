// @ts-check
// Shows the strings of a collection's element. Binary bytes become readable, and long strings are truncated.

import { formatTtl } from "../editing/durations.js";
import { counted, exact, timeLeft, visible } from "../words.js";
import { html, useState } from "../preact.js";

const TRUNCATED_CHARS = 120;
/** An element can have many megabytes, and laying out that much text would freeze the page. */
const EXPANDED_CHARS = 20_000;
const TRUNCATED_FIELDS = 10;
const EXPANDED_FIELDS = 1000;

/**
 * @param {{isExpanded: boolean, isComplete: boolean, expand: (isExpanded: boolean) => void, label?: string}} properties
 * @returns {unknown}
 */
const Expander = ({ isExpanded, isComplete, expand, label = "Show more" }) => html`
  ${isExpanded && !isComplete && html`<span class="note">Download the collection to see the rest.</span>`}
  <button type="button" class="plain" aria-expanded=${isExpanded} onClick=${() => expand(!isExpanded)}>${isExpanded ? "Show less" : label}</button>`;

/**
 * @param {{text: string}} properties
 * @returns {unknown}
 */
export function Bytes({ text }) {
  const [isExpanded, expand] = useState(false);
  if (!text) return html`<span class="note">(empty)</span>`;
  // The cut must not split a surrogate pair.
  const shown = text.slice(0, isExpanded ? EXPANDED_CHARS : TRUNCATED_CHARS).replace(/\p{Surrogate}$/u, "");
  const isComplete = shown.length === text.length;
  return html`<bdi>${visible(shown)}</bdi>${!isComplete && "…"}
    ${text.length > TRUNCATED_CHARS && html` <${Expander} isExpanded=${isExpanded} isComplete=${isComplete} expand=${expand} />`}`;
}

/**
 * Shows the fields of a stream entry. `strings` alternates between names and values.
 * @param {{strings: string[]}} properties
 * @returns {unknown}
 */
export function Fields({ strings }) {
  const [isExpanded, expand] = useState(false);
  const total = strings.length / 2;
  const shown = Math.min(total, isExpanded ? EXPANDED_FIELDS : TRUNCATED_FIELDS);
  const pairs = Array.from({ length: shown }, (_, at) => html`
    <div><dt><${Bytes} text=${strings[2 * at]} /></dt><dd><${Bytes} text=${strings[2 * at + 1]} /></dd></div>`);
  return html`<dl>${pairs}</dl>${total > TRUNCATED_FIELDS && html`
    <${Expander} isExpanded=${isExpanded} isComplete=${shown === total} expand=${expand} label=${counted(total - shown, "more field")} />`}`;
}

/**
 * Shows when a hash's field expires. `millis` is its deadline, if it has a TTL.
 * @param {{millis?: string}} properties
 * @returns {unknown}
 */
export function Deadline({ millis }) {
  if (millis === undefined) return html`<span class="note">never</span>`;

  const time = new Date(Number(millis)).toISOString();
  const seconds = timeLeft(time);
  return html`<time datetime=${time} title=${exact(time)}>${seconds > 0 ? `in ${formatTtl(seconds)}` : "expired"}</time>`;
}

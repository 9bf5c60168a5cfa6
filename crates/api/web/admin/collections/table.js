// @ts-check
// Shows the elements of a collection as a table, one page at a time. The page is read again when the collection changes.

import * as api from "../api.js";
import { html, useEffect, useRef, useState } from "../preact.js";
import { useClock } from "../value-facts.js";
import { Bytes, Deadline, Fields } from "./cells.js";
import { KINDS } from "./heads.js";

/** @import { Element, Kind } from "./heads.js" */
/** @import { Page } from "./contents.js" */
/** @typedef {{cursor: string | null, start: number, reverse: boolean}} Position */
/** @typedef {{title: string, style?: string, cell: (strings: string[], index: number) => unknown}} Column */

const PAGE_ELEMENTS = 100;
/** @type {Position} */
const FIRST = { cursor: null, start: 0, reverse: false };

/** @type {Record<Kind, [forward: string, reverse: string]>} */
const DIRECTIONS = {
  list: ["Head first", "Tail first"],
  set: ["From the start", "From the end"],
  zset: ["Lowest first", "Highest first"],
  stream: ["Oldest first", "Newest first"],
  hash: ["From the start", "From the end"],
};

/**
 * @param {number} at
 * @returns {Column["cell"]}
 */
const stringAt = (at) => (strings) => html`<${Bytes} text=${strings[at]} />`;

/** @type {Record<Kind, Column[]>} */
const COLUMNS = {
  list: [{ title: "Index", style: "index", cell: (_, index) => index }, { title: "Element", cell: stringAt(0) }],
  set: [{ title: "Member", cell: stringAt(0) }],
  zset: [{ title: "Member", cell: stringAt(0) }, { title: "Score", style: "score", cell: ([, score]) => score }],
  stream: [{ title: "ID", style: "id", cell: ([id]) => id }, { title: "Fields", cell: (strings) => html`<${Fields} strings=${strings.slice(1)} />` }],
  hash: [{ title: "Field", style: "field", cell: stringAt(0) }, { title: "Value", cell: stringAt(1) }],
};

/** @type {Column} */
const EXPIRY_COLUMN = { title: "Expires", style: "expiry", cell: (strings) => html`<${Deadline} millis=${strings[2]} />` };

/**
 * Reads the page at the last position of `trail`. Cursors only lead forward, so the trail keeps the positions of the earlier pages.
 * @param {string} key
 * @param {number} revision
 * @returns {{shown?: {page: Page, trail: Position[]}, error?: Error, wantsReverse: boolean, go: (trail: Position[]) => void, retry: () => void}}
 */
function usePage(key, revision) {
  const [request, send] = useState({ trail: [FIRST], revision });
  const [result, finish] = useState(/** @type {{request?: object, shown?: {page: Page, trail: Position[]}, error?: Error}} */ ({}));
  const go = (/** @type {Position[]} */ trail) => send({ trail, revision });
  useEffect(() => {
    const stop = new AbortController();
    const { trail } = request;
    const { cursor, reverse } = trail.at(-1) ?? FIRST;
    api.elementsPage(key, { cursor, reverse, limit: PAGE_ELEMENTS }, stop.signal).then((/** @type {Page} */ page) => {
      if (stop.signal.aborted) return;
      // The collection has shrunk, and this page no longer exists.
      if (cursor !== null && !page.elements.length) go(trail.slice(0, 1));
      else finish({ request, shown: { page, trail } });
    }, (error) => {
      if (stop.signal.aborted) return;
      // The server rejects a cursor if the key now contains another collection.
      if (cursor !== null && error.status === 400) go(trail.slice(0, 1));
      else finish({ request, error });
    });
    return () => stop.abort();
  }, [request]);
  // A change waits for the current request. If it cancelled the request, a busy collection might never appear.
  useEffect(() => {
    if (result.request === request && request.revision !== revision) go(request.trail);
  }, [result, revision]);
  return { shown: result.shown, error: result.error, wantsReverse: request.trail[0].reverse, go, retry: () => go(request.trail) };
}

/**
 * @param {{kind: Kind, elements: Element[], start: number, step: number, hasFieldTtls: boolean}} properties
 * @returns {unknown}
 */
function Table({ kind, elements, start, step, hasFieldTtls }) {
  useClock();
  const columns = hasFieldTtls ? [...COLUMNS[kind], EXPIRY_COLUMN] : COLUMNS[kind];
  const rows = elements.map((element, at) => {
    const strings = typeof element === "string" ? [element] : element;
    return html`<tr key=${kind === "list" ? start + step * at : strings[0]}>
      ${columns.map(({ style, cell }) => html`<td class=${style}>${cell(strings, start + step * at)}</td>`)}
    </tr>`;
  });
  return html`<table id="elements" class="elements" data-kind=${kind} aria-labelledby="value-title">
    <thead><tr>${columns.map(({ title, style }) => html`<th scope="col" class=${style}>${title}</th>`)}</tr></thead>
    <tbody>${rows}</tbody>
  </table>`;
}

/**
 * @param {{name: string, revision: number, hasFieldTtls: boolean}} properties
 * @returns {unknown}
 */
export function Elements({ name, revision, hasFieldTtls }) {
  const { shown, error, wantsReverse, go, retry } = usePage(name, revision);
  const top = useRef(/** @type {HTMLElement | null} */ (null));
  if (error) return html`<p class="empty">${error.message} <button type="button" onClick=${retry}>Try again</button></p>`;
  if (!shown) return html`<p class="empty quiet slow">Loading…</p>`;
  const { trail, page: { type: kind, length, elements, next_cursor: next = null } } = shown;
  if (!elements.length) return html`<p class="empty">This ${KINDS[kind].name} is empty.</p>`;
  // Except in a list, earlier elements may have been added or removed since the previous page was read.
  const before = length - elements.length;
  const start = next === null ? before : Math.min((trail.at(-1) ?? FIRST).start, before);
  const range = `${(start + 1).toLocaleString("en")}–${(start + elements.length).toLocaleString("en")} of ${length.toLocaleString("en")}`;
  const turn = (/** @type {Position[]} */ to) => () => {
    go(to);
    top.current?.closest(".value")?.scrollTo(0, 0);
  };
  const [{ reverse }] = trail;
  const changeDirection = (/** @type {{target: HTMLSelectElement}} */ { target }) => turn([{ ...FIRST, reverse: target.value === "reverse" }])();
  const isFirst = trail.length === 1;
  return html`
    <div class="pager" ref=${top}>
      <span class="quiet" id="elements-range">${range}</span>
      <select id="direction" aria-label="Order of the elements" value=${wantsReverse ? "reverse" : "forward"} onChange=${changeDirection}>
        <option value="forward">${DIRECTIONS[kind][0]}</option><option value="reverse">${DIRECTIONS[kind][1]}</option>
      </select>
      ${!(isFirst && next === null) && html`<nav aria-label="Pages">
        <button type="button" id="first-page" disabled=${isFirst} onClick=${turn(trail.slice(0, 1))}>First</button>
        <button type="button" id="previous-page" disabled=${isFirst} onClick=${turn(trail.slice(0, -1))}>Previous</button>
        <button type="button" id="next-page" disabled=${next === null} onClick=${turn([...trail, { cursor: next, start: start + elements.length, reverse }])}>Next</button>
      </nav>`}
    </div>
    <${Table} kind=${kind} elements=${elements} start=${reverse ? length - 1 - start : start} step=${reverse ? -1 : 1} hasFieldTtls=${hasFieldTtls} />
    ${hasFieldTtls && html`<p class="quiet">This hash can't be edited here, because saving it as JSON would remove its field TTLs.
      Use Redis commands, such as HSETEX with KEEPTTL.</p>`}`;
}

// @ts-check
// Reads all elements of a collection, for the actions that need more than one page.

import * as api from "../api.js";

/** @import { Element, Kind } from "./heads.js" */
/** @typedef {{type: Kind, length: number, revision: number, last_id?: string | null, elements: Element[], next_cursor?: string | null}} Page */
/** @typedef {{length: number, lastId?: string, pages: string[], chars: number}} Contents */

const PAGE_ELEMENTS = 1000;
const ATTEMPTS = 3;

/**
 * Returns null if the collection changes between two pages.
 * @param {string} key
 * @param {number} charsMax
 * @returns {Promise<Contents | null>}
 */
async function readOnce(key, charsMax) {
  /** @type {Page} */
  const first = await api.elementsPage(key, { limit: PAGE_ELEMENTS });
  /** @type {Contents} */
  const contents = { length: first.length, lastId: first.last_id ?? undefined, pages: [], chars: 0 };
  for (let page = first; page.revision === first.revision;) {
    const json = JSON.stringify(page.elements);
    contents.chars += json.length;
    if (contents.chars > charsMax) throw new Error(`The collection ${JSON.stringify(key)} is too large for this action in the browser. Use kvstore export.`);
    if (page.elements.length) contents.pages.push(json);
    const cursor = page.next_cursor;
    if (!cursor) return contents;
    /** @type {Page | null} */
    const next = await api.elementsPage(key, { cursor, limit: PAGE_ELEMENTS }).catch((error) => {
      // The server rejects a cursor if the key now contains another collection.
      if (error.status === 400) return null;
      throw error;
    });
    if (!next) break;
    page = next;
  }
  return null;
}

/**
 * Reads one revision of a collection, so that no element is skipped or repeated. Each of the `pages` is a JSON array that is not empty.
 * @param {string} key
 * @param {number} charsMax
 * @returns {Promise<Contents>}
 */
async function readContents(key, charsMax) {
  for (let attempt = 0; attempt < ATTEMPTS; attempt += 1) {
    const contents = await readOnce(key, charsMax);
    if (contents) return contents;
  }
  throw new Error(`The collection ${JSON.stringify(key)} kept changing while the browser read it. Try again when it is less busy.`);
}

/**
 * Returns a JSON document with all elements, in pieces. It has the same fields as an inline head.
 * @param {string} key
 * @param {number} charsMax
 * @returns {Promise<string[]>}
 */
export async function readAsJson(key, charsMax) {
  const { length, lastId, pages } = await readContents(key, charsMax);
  const fields = JSON.stringify({ length, last_id: lastId }).slice(0, -1);
  return [`${fields},"elements":[`, ...pages.map((json, at) => (at ? "," : "") + json.slice(1, -1)), "]}"];
}

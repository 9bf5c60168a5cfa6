// @ts-check
// Exports and imports paged collections as NDJSON lines with an `append` field, in the format of `crates/transfer/src/append_line.rs`.

import * as api from "../api.js";
import { itemOf } from "../batches.js";
import { readContents } from "./contents.js";
import { KINDS } from "./heads.js";

/** @import { Contents } from "./contents.js" */
/** @import { Head } from "./heads.js" */
/** @typedef {{place: string, json: string, expiresAt: number | undefined}} Append */

const LINE_FIELDS = ["key", "redis_name", "append", "expires_at"];
const APPEND_FIELDS = ["type", "replace", "last_id", "elements", "groups"];
/** The server's limit for one request. */
const ELEMENTS_MAX = 10_000;
/** The default limit for a request body, less room for the other fields. An import of a longer line would fail halfway. */
const LINE_ELEMENTS_BYTES_MAX = (64 << 20) - 4096;

/**
 * Returns the elements of a collection, or null if it has been deleted since it was listed.
 * @param {string} key
 * @param {Head} head
 * @param {number} charsMax
 * @returns {Promise<Pick<Contents, "kind" | "lastId" | "pages" | "groups"> | null>}
 */
async function contentsOf(key, { kind, elements }, charsMax) {
  // The head of a small hash with field TTLs is complete. A second read would fail if the last TTL had passed in the meantime.
  if (elements) return { kind, pages: [JSON.stringify(elements)], groups: [] };

  return readContents(key, charsMax).catch((error) => {
    if (error.status === 404) return null;
    throw error;
  });
}

/**
 * Returns the lines for a collection, or no lines if it has been deleted since it was listed.
 * @param {{key: string, redisName: string | null, expiresAt: string | null, head: Head}} entry
 * @param {number} charsMax
 * @returns {Promise<string[]>}
 */
export async function exportLines({ key, redisName, expiresAt, head }, charsMax) {
  const contents = await contentsOf(key, head, charsMax);
  if (!contents) return [];
  if (contents.pages.some((json) => new TextEncoder().encode(json).length > LINE_ELEMENTS_BYTES_MAX)) {
    throw new Error(`The collection ${JSON.stringify(key)} has an element that is too large to import again. Use kvstore export.`);
  }
  // An empty stream needs a line for its last ID.
  const pages = contents.pages.length ? contents.pages : ["[]"];
  const expiry = expiresAt ? `,"expires_at":${JSON.stringify(expiresAt)}` : "";
  const start = JSON.stringify({ key, redis_name: redisName ?? undefined }).slice(0, -1);
  const groupLines = contents.groups.map((groups) => `${start},"append":{"type":"stream","elements":[],"groups":${groups}}${expiry}}\n`);
  return pages.map((elements, at) => {
    const options = { type: contents.kind, replace: at === 0 || undefined, last_id: at === pages.length - 1 ? contents.lastId : undefined };
    return `${start},"append":${JSON.stringify(options).slice(0, -1)},"elements":${elements}}${expiry}}\n`;
  }).concat(groupLines);
}

/**
 * Returns whether an object, given as the JSON text of each field, is a line that appends to a collection.
 * @param {Map<string, string>} line
 * @returns {boolean}
 */
export function isAppendLine(line) {
  const append = line.get("append");
  return line.has("key") && !line.has("value") && append !== undefined && JSON.parse(append)?.elements !== undefined;
}

/**
 * @param {unknown} element
 * @returns {boolean}
 */
const isExpiredField = (element) => Array.isArray(element) && element.length === 3 && /^\d+$/u.test(element[2]) && Number(element[2]) <= Date.now();

/**
 * Validates a line and returns the body of its request. The server validates the individual elements.
 * @param {Map<string, string>} line
 * @returns {{json: string, replaces: boolean, hasOnlyExpiredFields: boolean}}
 */
export function parseAppendLine(line) {
  const json = line.get("append") ?? "{}";
  const append = JSON.parse(json);
  const unknown = [...line.keys()].find((name) => !LINE_FIELDS.includes(name)) ?? Object.keys(append).find((name) => !APPEND_FIELDS.includes(name));
  if (unknown !== undefined) throw new Error(`the field ${JSON.stringify(unknown)} is unknown`);
  if (!Object.keys(KINDS).includes(append.type)) throw new Error('"type" must be list, set, zset, stream or hash');
  if (!Array.isArray(append.elements) || append.elements.length > ELEMENTS_MAX) {
    throw new Error(`"elements" must be an array of at most ${ELEMENTS_MAX.toLocaleString("en")} elements`);
  }
  const name = line.get("redis_name");
  const hasOnlyExpiredFields = append.type === "hash" && append.elements.length > 0 && append.elements.every(isExpiredField);
  return { json: name ? `${json.trimEnd().slice(0, -1)},"redis_name":${name}}` : json, replaces: append.replace === true, hasOnlyExpiredFields };
}

/**
 * Sends the lines of one collection in order.
 * @param {string} key
 * @param {Append[]} appends
 * @returns {Promise<void>}
 */
export async function importLines(key, appends) {
  for (const append of appends) {
    await api.appendElements(key, itemOf(append)).catch((error) => {
      throw new Error(`${append.place}: ${error.message} The collection ${JSON.stringify(key)} may be incomplete.`, { cause: error });
    });
  }
}

// @ts-check
// Exports and imports paged collections as NDJSON lines with an `append` field, in the format of `crates/transfer/src/append_line.rs`.

import * as api from "../api.js";
import { itemOf } from "../batches.js";
import { KINDS } from "./heads.js";

/**
 * Some elements of a collection, or some of a stream's consumer groups, as JSON texts.
 * @typedef {{key: string, redisName: string | null, expiresAt: string | null, type: string, isFirst: boolean, lastId?: string | null, elements: string[], groups?: string}} ElementsPage
 */
/** @typedef {{place: string, json: string, expiresAt: string | undefined}} Append */

const LINE_FIELDS = ["key", "redis_name", "append", "expires_at"];
const APPEND_FIELDS = ["type", "replace", "last_id", "elements", "groups"];
/** The server's limit for one request. */
const ELEMENTS_MAX = 10_000;
/** The size of the lines that an export writes. */
const LINE_ELEMENTS = 1000;
const LINE_BYTES = 1 << 20;

/**
 * Divides elements, given as JSON texts, into JSON arrays that each fit into one line or request. No elements give one empty array.
 * @param {string[]} elements
 * @returns {string[]}
 */
export function splitElements(elements) {
  const encoder = new TextEncoder();
  /** @type {string[][]} */
  const arrays = [[]];
  let bytes = 0;
  for (const element of elements) {
    const size = encoder.encode(element).length + ",".length;
    const last = arrays[arrays.length - 1];
    if (last.length === LINE_ELEMENTS || (last.length && bytes + size > LINE_BYTES)) {
      arrays.push([element]);
      bytes = size;
    } else {
      last.push(element);
      bytes += size;
    }
  }
  return arrays.map((array) => `[${array.join()}]`);
}

/**
 * Returns the lines for a page, without their line breaks.
 * @param {ElementsPage} page
 * @returns {string[]}
 */
export function appendLines({ key, redisName, expiresAt, type, isFirst, lastId, elements, groups }) {
  const arrays = splitElements(elements);
  const start = JSON.stringify({ key, redis_name: redisName ?? undefined }).slice(0, -1);
  const end = `${groups ? `,"groups":${groups}` : ""}}${expiresAt ? `,"expires_at":${JSON.stringify(expiresAt)}` : ""}}`;
  return arrays.map((array, at) => {
    const options = { type, replace: (isFirst && at === 0) || undefined, last_id: (at === arrays.length - 1 && lastId) || undefined };
    return `${start},"append":${JSON.stringify(options).slice(0, -1)},"elements":${array}${end}`;
  });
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
 * Stores a collection in one step, however many requests it takes. The server builds a hidden copy, and then moves it to the key.
 * @param {string} key
 * @param {{type: string, arrays: string[], redisName: string | null, expiresAt: string | null | undefined, replace: boolean}} collection
 *   Without `replace`, this fails with the status 412 if the key exists.
 * @param {(share: number) => void} report Receives the share of the elements that have been sent.
 * @returns {Promise<void>}
 */
export async function storeAtomically(key, { type, arrays, redisName, expiresAt, replace }, report) {
  const stage = crypto.getRandomValues(new Uint32Array(4)).join("-");
  for (const [at, elements] of arrays.entries()) {
    await api.appendElements(key, `${JSON.stringify({ type, stage }).slice(0, -1)},"elements":${elements}}`);
    report((at + 1) / arrays.length);
  }

  const commit = { type, stage, commit: true, replace, elements: [], redis_name: redisName ?? undefined, expires_at: expiresAt ?? undefined };
  await api.appendElements(key, JSON.stringify(commit));
}

/**
 * Sends the lines of one collection in order.
 * @param {string} key
 * @param {Append[]} appends
 * @param {(share: number) => void} report Receives the share of the lines that have been sent.
 * @returns {Promise<void>}
 */
export async function importLines(key, appends, report) {
  for (const [at, append] of appends.entries()) {
    await api.appendElements(key, itemOf(append)).catch((error) => {
      throw new Error(`${append.place}: ${error.message} The collection ${JSON.stringify(key)} may be incomplete.`, { cause: error });
    });
    report((at + 1) / appends.length);
  }
}

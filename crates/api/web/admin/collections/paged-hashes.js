// @ts-check
// Recognizes paged hashes. A read returns one as an ordinary JSON object, so only a request for its elements tells the two apart.
// Stored again as that object, it would be one document that every Redis command has to parse, so it is stored with appends instead.

import * as api from "../api.js";
import { isLongerThan } from "../bytes.js";
import { memberList } from "../json.js";
import { escapeName, unescapeName } from "../redis/escapes.js";
import { splitElements } from "./append-lines.js";

/** @typedef {{type?: string | null, length: number, text?: string | null}} Value `text` is the beginning of the value, if that is known. */

/** A smaller hash is shown as the JSON object that a read returns. */
const TABLE_BYTES = 32 << 10;
/** By default, a smaller hash is a document anyway. */
export const DOCUMENT_BYTES_MAX = 16 << 10;

/** @type {(value: Value) => boolean} */
export const mayBePagedHash = ({ type, length, text }) => type === "application/json" && length > TABLE_BYTES && text?.startsWith("{") !== false;

/**
 * Returns the number of fields, or null if the value is not a paged hash.
 * @param {string} key
 * @param {Value} value
 * @param {AbortSignal} [signal]
 * @returns {Promise<number | null>}
 */
export async function countPagedFields(key, value, signal) {
  return mayBePagedHash(value) ? requestFieldCount(key, signal) : null;
}

/**
 * Returns the fields of a JSON object as arrays for appends, or null if a paged hash could not hold the value exactly.
 * @param {string} json
 * @returns {string[] | null}
 */
export function fieldArrays(json) {
  if (!json.startsWith("{")) return null;

  const fields = memberList(json);
  if (!fields.length || new Map(/** @type {[string, string][]} */ (fields)).size < fields.length) return null;
  const pairs = fields.map(([name, value]) => [name, JSON.parse(value)]);
  return pairs.flat().every(isExactField) ? splitElements(pairs.map((pair) => JSON.stringify(pair))) : null;
}

/**
 * Returns the same as `fieldArrays` for a JSON document that was read from a key, or null unless the key is a paged hash.
 * @param {string} key
 * @param {string} json
 * @returns {Promise<string[] | null>}
 */
export async function pagedFieldArrays(key, json) {
  if (!isLongerThan(json, DOCUMENT_BYTES_MAX)) return null;

  const arrays = fieldArrays(json);
  const count = arrays && await requestFieldCount(key).catch((error) => {
    if (error.status === 404) return null;
    throw error;
  });
  return count ? arrays : null;
}

/**
 * Returns whether a name or a value is a string that is unchanged after the server has converted it to bytes and back.
 * @param {unknown} text
 */
const isExactField = (text) => typeof text === "string" && text.isWellFormed() && !text.includes("\0") && unescapeName(escapeName(text)) === text;

/**
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<number | null>}
 */
async function requestFieldCount(key, signal) {
  const page = await api.elementsPage(key, { limit: 1 }, signal).catch((error) => {
    if (error.status === 409) return null;
    throw error;
  });
  return page?.type === "hash" ? page.length : null;
}

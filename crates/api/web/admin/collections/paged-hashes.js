// @ts-check
// Recognizes paged hashes. A read returns one as an ordinary JSON object, so only a request for its elements tells the two apart.

import * as api from "../api.js";

/** @typedef {{type?: string | null, length: number, text?: string | null}} Value `text` is the beginning of the value, if that is known. */

/** A smaller hash is shown as the JSON object that a read returns. */
const TABLE_BYTES = 32 << 10;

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
  if (!mayBePagedHash(value)) return null;

  const page = await api.elementsPage(key, { limit: 1 }, signal).catch((error) => {
    if (error.status === 409) return null;
    throw error;
  });
  return page?.type === "hash" ? page.length : null;
}

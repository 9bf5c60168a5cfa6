// @ts-check
// Reads hashes with field TTLs. A plain read shows such a hash as a JSON object without its TTLs, so storing that object again would
// lose them. Only a listing with `field_ttls` returns the hash's head.

import * as api from "../api.js";
import { fromBase64 } from "../bytes.js";
import { parseEntry } from "../stored.js";
import { kindOf } from "./heads.js";

/** @typedef {{length: number, revision: number, type: string | null, bytes: Uint8Array | null}} Value */

/**
 * Like `api.read`, but returns the head of a hash with field TTLs.
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<Value>}
 */
export async function readListed(key, signal) {
  const json = await api.listedEntry(key, signal);
  if (json === null) throw new api.Refused(404, { detail: "This key no longer exists." });

  const { form, value, type, revision } = parseEntry(json);
  const bytes = form === "base64" ? fromBase64(value) : new TextEncoder().encode(value);
  return { length: bytes.length, revision: Number(revision), type, bytes };
}

/**
 * Like `api.read`, but also returns the head of a collection, whose raw read the server may refuse.
 * @param {string} key
 * @param {{most?: number, signal?: AbortSignal}} [options]
 * @returns {Promise<Value>}
 */
export async function readValueOrHead(key, options = {}) {
  try {
    const found = await api.read(key, options);
    if (found.bytes || !kindOf(found.type)) return found;
  } catch (error) {
    if (!(error instanceof api.Refused && error.status === 409)) throw error;
  }
  return readListed(key, options.signal);
}

/**
 * Returns the same as `readListed`, but uses a listing only if the value may be a collection.
 * @param {string} key
 * @returns {Promise<Value>}
 */
export async function readStored(key) {
  const before = await api.head(key);
  if (!before || kindOf(before.content_type)) return readListed(key);

  const found = await readValueOrHead(key);
  const mayHaveFieldTtls = found.type === "application/json" && found.revision !== before.revision;
  return mayHaveFieldTtls ? readListed(key) : found;
}

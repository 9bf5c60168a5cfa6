// @ts-check
// Carries the original Redis name of a shortened key through exports and through the undo of a deletion.

import { members } from "../json.js";

const HASH_MARKER = "~blake3:";

/**
 * Returns whether a key may be the shortened form of a Redis name.
 * @param {string} key
 * @returns {boolean}
 */
export const isShortened = (key) => key.includes(HASH_MARKER);

/**
 * Adds the field `redis_name` to the JSON of an entry, if `names` has its key.
 * @param {string} entry
 * @param {Record<string, string>} names
 * @returns {string}
 */
export function withRedisName(entry, names) {
  if (!entry.includes(HASH_MARKER)) return entry;
  const key = JSON.parse(members(entry).get("key"));
  return Object.hasOwn(names, key) ? `${entry.slice(0, -1)},"redis_name":${JSON.stringify(names[key])}}` : entry;
}

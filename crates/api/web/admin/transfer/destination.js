// @ts-check
// Checks where the entries of an import would be stored, before any of them is sent.

import { may } from "../access.js";
import * as api from "../api.js";
import { fromBase64 } from "../bytes.js";
import { databaseOf, prefixOf } from "../redis/databases.js";
import { counted } from "../words.js";

/** @typedef {{key: string, place: string, appends?: unknown[], hash?: object}} Item */

/**
 * Returns why an item cannot be stored from this page, if there is a reason.
 * @param {Item} item
 * @param {number | null} database The open database, or null if the page shows all of them.
 * @returns {string | undefined}
 */
export function destinationFault({ key, place, appends, hash }, database) {
  const name = JSON.stringify(key);
  if (database !== null && databaseOf(key) !== database) {
    const remedy = database && !databaseOf(key) ? `Begin the key prefix with ${prefixOf(database)}, or open` : "Open";
    return `${place}: the key ${name} belongs to database ${databaseOf(key)}, but database ${database} is open. ${remedy} “All databases” to import the keys as they are.`;
  }
  if (!may("write", key)) return `${place}: the token has no permission to write the key ${name}.`;
  if ((appends || hash) && !may("read", key)) return `${place}: the token needs the permission to read the key ${name}, because it is a collection.`;
  return undefined;
}

/**
 * Returns the prefixes of the keys that the server may evict, or none if it refuses to say.
 * @returns {Promise<string[]>}
 */
export async function readCachePrefixes() {
  const [{ result = "" }] = await api.redisPipeline([["INFO", "memory"]]).catch(() => [{}]);
  const [, list] = /^cache_prefixes:(.+)/mu.exec(new TextDecoder().decode(fromBase64(result))) ?? [];
  return list?.split(",").map(decodeURIComponent) ?? [];
}

/**
 * @param {Item[]} items
 * @param {string[]} cachePrefixes
 * @returns {string[]}
 */
export function cacheWarnings(items, cachePrefixes) {
  const count = items.filter(({ key }) => cachePrefixes.some((prefix) => key.startsWith(prefix))).length;
  return count ? [`${counted(count, "key")} will be stored in the server's cache, which evicts keys when it is full.`] : [];
}

// @ts-check
// Maps Redis databases to key prefixes, as `crates/resp/src/data/databases.rs` does. Database N contains the keys under `dbN:`, and database 0
// contains all other keys. The API has no range for database 0, so its listings and counts skip the other databases here.

import { may } from "../access.js";
import * as api from "../api.js";

/** @typedef {{results: {key: string}[], prefixes?: string[], next_cursor?: string | null}} KeyPage */
/** @typedef {{keys: number, bytes: number, has_more: boolean, next_cursor?: string | null}} CountPage */

const LAST_CHARACTER = "\u{10FFFF}";

/**
 * @param {number} database
 * @returns {string}
 */
export const prefixOf = (database) => (database ? `db${database}:` : "");

/** The prefixes of databases 1 to 15 in key order, in which `db10:` precedes `db1:`. */
const PREFIXES = Array.from({ length: 15 }, (_, at) => prefixOf(at + 1)).sort();

/**
 * Returns the database of a key or folder.
 * @param {string} name
 * @returns {number}
 */
export const databaseOf = (name) => Number(/^db([1-9]|1[0-5]):/u.exec(name)?.[1] ?? 0);

/**
 * Returns whether the keys with this prefix can belong to several databases.
 * @param {string} prefix
 * @returns {boolean}
 */
export const spansDatabases = (prefix) => PREFIXES.some((other) => other !== prefix && other.startsWith(prefix));

/**
 * Returns the databases from 1 to 15 that contain keys. For a token with limited prefixes, returns those that it can read.
 * @param {AbortSignal} signal
 * @returns {Promise<number[]>}
 */
export async function findDatabases(signal) {
  if (!may("read", "db")) return PREFIXES.filter((prefix) => may("read", prefix)).map(databaseOf);
  const found = [];
  for (let start = PREFIXES.at(0); start;) {
    /** @type {KeyPage} */
    const { results: [first] } = await api.keys({ prefix: "db", start, limit: 1 }, signal);
    if (!first) break;
    if (databaseOf(first.key)) found.push(databaseOf(first.key));
    start = PREFIXES.find((prefix) => prefix > first.key);
  }
  return found;
}

/**
 * Removes the other databases from a page. If the page ends inside one of them, its cursor moves past that database.
 * @param {KeyPage} page
 * @param {boolean} isReversed
 * @returns {KeyPage}
 */
export function onlyDatabaseZero({ results, prefixes, next_cursor: cursor }, isReversed) {
  const other = prefixOf(databaseOf(cursor ?? ""));
  const past = isReversed ? other : other + LAST_CHARACTER;
  const skips = other && (isReversed || !cursor?.startsWith(past));
  return { results: results?.filter(({ key }) => !databaseOf(key)), prefixes: prefixes?.filter((name) => !databaseOf(name)), next_cursor: skips ? past : cursor };
}

/**
 * Counts a page of the keys under a prefix, and sums their bytes.
 * @param {string} prefix
 * @param {string} cursor
 * @param {boolean} isDatabaseZero Omits the keys of the other databases.
 * @returns {Promise<CountPage>}
 */
export async function countPage(prefix, cursor, isDatabaseZero) {
  // A delimiter that keys rarely contain keeps thousands of unneeded folders out of the response.
  if (!isDatabaseZero || !spansDatabases(prefix)) return api.usagePage({ prefix, cursor, delimiter: LAST_CHARACTER });
  /** @type {import("../overview/usage.js").Usage} */
  const page = await api.usagePage({ prefix, cursor, delimiter: ":" });
  for (const other of page.folders.filter((folder) => databaseOf(folder.prefix))) {
    page.keys -= other.keys;
    page.bytes -= other.bytes;
  }
  return { ...page, next_cursor: onlyDatabaseZero({ results: [], next_cursor: page.next_cursor }, false).next_cursor };
}

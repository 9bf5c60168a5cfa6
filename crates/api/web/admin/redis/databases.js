// @ts-check
// Maps Redis databases to key prefixes, as `crates/resp/src/data/databases.rs` does. Database N contains the keys under `dbN:`, and database 0
// contains all other keys. The API has no range for database 0, so its listings and counts skip the other databases here.

import { may } from "../access.js";
import * as api from "../api.js";

/** @typedef {{results: {key: string}[], prefixes?: string[], next_cursor?: string | null}} KeyPage */
/** @typedef {{count: number, has_more: boolean, next_cursor?: string | null}} CountPage */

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
 * Counts a page of the keys in database 0. A page ends where the next other database begins.
 * @param {string} prefix
 * @param {string} cursor
 * @returns {Promise<CountPage>}
 */
export async function countPageOfDatabaseZero(prefix, cursor) {
  const other = PREFIXES.find((one) => one.startsWith(prefix) && one > cursor);
  // The end of a range is inclusive, and "9" is the character before the colon.
  const page = await api.countPage(prefix, cursor, other?.replace(":", `9${LAST_CHARACTER}`));
  return page.has_more || !other ? page : { count: page.count, has_more: true, next_cursor: other + LAST_CHARACTER };
}

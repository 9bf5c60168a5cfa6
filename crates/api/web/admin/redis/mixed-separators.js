// @ts-check
// Groups keys at their first `/` or `:`. A listing has only one delimiter, so each page combines one listing for each of them.

/** @import { KeyPage } from "./databases.js" */
/** @typedef {{prefix: string, reverse?: boolean | null}} Range */
/** @typedef {(range: Range & {delimiter: string}) => Promise<KeyPage>} List */
/** @typedef {(one: string, other: string) => number} Order The order in which pages return names. */

/** The value of a place's `delimiter` that stands for both separators. */
export const MIXED = "/:";

const LAST_CHARACTER = "\u{10FFFF}";

/**
 * Returns the folder below the prefix that contains a key. A key that ends at its first separator is in no folder.
 * @param {string} key
 * @param {string} prefix
 * @returns {string | null}
 */
export function folderOf(key, prefix) {
  const end = prefix.length + key.slice(prefix.length).search(/[/:]/u) + 1;
  return end > prefix.length && end < key.length ? key.slice(0, end) : null;
}

/**
 * Returns a page of the keys that are in no folder. Both listings contain all of them, so the one that gets further is used.
 * @param {List} list
 * @param {Range} range
 * @param {Order} order
 * @returns {Promise<KeyPage>}
 */
export async function mixedKeys(list, range, order) {
  const [, page] = byProgress(await listBoth(list, range), order);
  return { results: page.results.filter(({ key }) => folderOf(key, range.prefix) === null), next_cursor: page.next_cursor };
}

/**
 * Returns a page of the folders in the range that both listings have covered. It may repeat the last folder of the previous page.
 * @param {List} list
 * @param {Range} range
 * @param {Order} order
 * @returns {Promise<KeyPage>}
 */
export async function mixedFolders(list, range, order) {
  const pages = (await listBoth(list, range)).map((page) => skipLastFolder(page, range));
  const [{ next_cursor: cursor }] = byProgress(pages, order);

  const folders = new Set(pages.flatMap(({ prefixes = [] }) => prefixes).map((name) => folderOf(name, range.prefix) ?? name));
  const covered = [...folders].filter((name) => !cursor || order(name, cursor) <= 0);
  return { results: [], prefixes: covered.sort(order), next_cursor: cursor };
}

/** @type {(list: List, range: Range) => Promise<KeyPage[]>} */
const listBoth = (list, range) => Promise.all(["/", ":"].map((delimiter) => list({ ...range, delimiter })));

/**
 * Puts the page that ends earlier first.
 * @param {KeyPage[]} pages
 * @param {Order} order
 * @returns {KeyPage[]}
 */
function byProgress([one, other], order) {
  const isBehind = !other.next_cursor || (one.next_cursor && order(one.next_cursor, other.next_cursor) < 0);
  return isBehind ? [one, other] : [other, one];
}

/**
 * If a page ends inside a folder of the other separator, moves its cursor past that folder.
 * @param {KeyPage} page
 * @param {Range} range
 * @returns {KeyPage}
 */
function skipLastFolder(page, { prefix, reverse }) {
  const cursor = page.next_cursor;
  const folder = cursor && folderOf(cursor, prefix);
  if (!folder) return page;

  const past = reverse ? folder : folder + LAST_CHARACTER;
  const isPast = !reverse && cursor.startsWith(past);
  return { ...page, prefixes: [...page.prefixes ?? [], folder], next_cursor: isPast ? cursor : past };
}

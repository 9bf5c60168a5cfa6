// @ts-check
// Parses the text of the search field. A text with `*` is a pattern for the whole name, as in Redis. Any other text is a substring.

import { unescapeName } from "./escapes.js";

/**
 * @typedef {object} Query
 * @property {string} start The text before the first `*`.
 * @property {string} contains The longest text that every match contains. The server can filter by it.
 * @property {boolean} isPattern
 * @property {boolean} isPrefix Whether every name that begins with `start` matches.
 * @property {(name: string) => boolean} matches
 */

/**
 * A regular expression is not used, because its backtracking could freeze the page for a pattern with many stars.
 * @param {string[]} pieces The texts between the stars. There are at least two.
 * @param {string} name
 * @returns {boolean}
 */
function matchesPieces([first, ...rest], name) {
  const last = rest.pop() ?? "";
  let from = first.length;
  for (const piece of rest) {
    const at = name.indexOf(piece, from);
    if (at < 0) return false;
    from = at + piece.length;
  }
  return name.startsWith(first) && name.slice(from).endsWith(last);
}

/**
 * @param {string} typed
 * @returns {Query}
 */
export function parseSearch(typed) {
  const pieces = typed.split("*").map(unescapeName);
  const [start, ...rest] = pieces;
  const isPattern = rest.length > 0;
  const contains = pieces.reduce((longest, piece) => (piece.length > longest.length ? piece : longest));
  return { start, contains, isPattern, isPrefix: !rest.some(Boolean), matches: (name) => !isPattern || matchesPieces(pieces, name) };
}

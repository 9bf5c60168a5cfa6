// Guards: apostrophes that keep a spreadsheet from running a text as a formula (CSV injection), or from converting it.
//
// A reader may split rows at another separator than the table's, so a formula is looked for after each of them (OWASP, "CSV Injection").

import { readBoolean } from "./numbers.js";

const AFTER_SEPARATOR = /(?<=[,;\t\r\n|])/u;
const FORMULA = /^'*[ "]*[=+\-@＝＋－＠]/u;
const NEGATIVE_NUMBER = /^'*[ "]*-\d[\d.]*(?:[eE][+-]?\d+)?[\]}]*[,;\t\r\n|]?$/u;
const MONTHS = ["january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november", "december"];

/** Whether a piece up to the next separator is a formula, or would be one without its apostrophes. */
const isFormula = (piece) => FORMULA.test(piece) && !NEGATIVE_NUMBER.test(piece);
const needsFirst = (text) => /^['\t\r\n]/u.test(text) || FORMULA.test(text);

/** Whether a spreadsheet may take a text for a number, a date, a time or a boolean, and save it in another spelling. */
export function isConvertible(text) {
  if (readBoolean(text)) return true;
  // No month has ten letters.
  for (const [letters] of text.matchAll(/\p{Alphabetic}{1,10}/gu)) {
    const word = letters.toLowerCase();
    if (!["e", "t", "am", "pm"].includes(word) && !(word.length >= 3 && MONTHS.some((month) => month.startsWith(word)))) return false;
  }
  return /\d/u.test(text);
}

/** `{text, hasFirst, hasInner}`: the cell, and whether it got an apostrophe before it, and any behind separators. */
function guarded(text, hasFirst) {
  const inner = text.split(AFTER_SEPARATOR).map((piece, at) => (at > 0 && isFormula(piece) ? `'${piece}` : piece)).join("");
  return { text: hasFirst ? `'${inner}` : inner, hasFirst, hasInner: inner.length > text.length };
}

/** JSON, or anything else that no spreadsheet converts. */
export const guardJson = (text) => guarded(text, needsFirst(text));
export const guardText = (text) => guarded(text, needsFirst(text) || isConvertible(text));
/** A text that gets the first apostrophe in any case. */
export const guardLiteral = (text) => guarded(text, true);

export const withoutFirst = (cell) => (cell.startsWith("'") ? cell.slice(1) : cell);
export const withoutInner = (cell) =>
  (cell.includes("'") ? cell.split(AFTER_SEPARATOR).map((piece, at) => (at > 0 && isFormula(piece) ? withoutFirst(piece) : piece)).join("") : cell);
export const unguarded = (cell) => withoutInner(withoutFirst(cell));

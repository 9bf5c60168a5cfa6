// The header of a table: where it is, its delimiter, and which kind of table its names make.
//
// "entries" has a key and a value in each row, "columns" is an export with a column for each member, and "rows" is any other table,
// whose rows become documents once the column of the key is named.

import { readRow } from "./csv.js";

const DELIMITERS = [",", ";", "\t", "|"];
/** Titles may come before the header. */
const LINES_MAX = 100;
const CANDIDATE_LINES_MAX = 10;
const CHARS_MAX = 1 << 20;

/** @type {((name: string) => string)[]} */
const NAME_FORMS = [(name) => name, (name) => name.toLowerCase(), (name) => (/^_|_$/u.test(name) ? name : name.toLowerCase().replace(/[ _-]/gu, ""))];

/** The column with the closest match for a name, or -1. Case and word separators may differ, as in `Expires At`. */
export const position = (names, wanted) =>
  NAME_FORMS.map((form) => names.findIndex((name) => form(name) === form(wanted))).find((at) => at >= 0) ?? -1;

export function attemptRow(text, from, dialect) {
  try {
    return readRow(text, from, dialect);
  } catch {
    return null;
  }
}

/** For each of the first lines, its readings as a header: one for each delimiter that gives two names at least. */
function* readings(whole, given) {
  const text = whole.slice(0, CHARS_MAX);
  const starts = [0, ...Array.from(text.matchAll(/\r\n?|\n/gu), ({ 0: end, index }) => index + end.length)].slice(0, LINES_MAX);
  for (const [line, start] of starts.entries()) {
    yield (given ? [given] : DELIMITERS).flatMap((delimiter) => {
      const padded = attemptRow(text, start, { delimiter, isPadded: true });
      const names = padded?.cells.map((name) => name.trim()) ?? [];
      if (names.filter(Boolean).length < 2) return [];
      const isPadded = !attemptRow(text, start, { delimiter })?.cells.every((cell, column) => cell === names[column]);
      return [{ names, delimiter, isPadded, row: line + 1, start, end: padded.end }];
    });
  }
}

const widest = (headers, width) => headers.reduce((best, header) => (best && width(best) >= width(header) ? best : header), null);

function kindOf(names, key) {
  if ((key ?? "key") === "key" && position(names, "kv:guard") >= 0) return "columns";
  return key !== undefined ? "rows" : position(names, "value") >= 0 && "entries";
}

/** `{names, delimiter, isPadded, row, start, end, kind, key}`, where `key` is the column of the key; null where no line has the names of a kind. */
export function findHeader(text, { key, delimiter }) {
  for (const line of readings(text, delimiter)) {
    const headers = line.map((header) => ({ ...header, kind: kindOf(header.names, key), key: position(header.names, (key ?? "key").trim()) }));
    const found = widest(headers.filter((header) => header.kind && header.key >= 0), ({ names }) => names.length);
    if (found) return found;
  }
  return null;
}

const named = ({ names }) => names.filter(Boolean);

/** The names of the first line that spans the next one, as a header does and a title does not; else those of the widest line. */
export function likelyNames(text, { delimiter }) {
  const all = [...readings(text, delimiter)];
  // Later lines with several cells are more likely to be data than the header.
  const lines = all.slice(0, all.findIndex((line) => line.length) + CANDIDATE_LINES_MAX);
  const spansNext = (header) => {
    const next = lines.slice(header.row).flat().find((other) => other.delimiter === header.delimiter)?.names;
    return next?.length === header.names.length && next.findLastIndex(Boolean) <= header.names.findLastIndex(Boolean);
  };
  const found = widest(lines.map((line) => line.filter(spansNext)).find((line) => line.length) ?? lines.flat(), (header) => named(header).length);
  return found ? named(found) : [];
}

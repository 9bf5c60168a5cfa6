// The rows of a table as entries. `docs/guides/import-export.md` has the rules, and `crates/kvstore/tests/tables.json` the cases that this shares
// with `kvstore import`.

import { base64OfText } from "../bytes.js";
import { isJson, members, mistake, object } from "../json.js";
import { readRow } from "./csv.js";
import { unguarded, withoutFirst, withoutInner } from "./guards.js";
import { at, keyWarning, quoted, readTime, refuseLoss } from "./items.js";
import { readMember } from "./member-cells.js";
import { isNumber, isRespelling, isShortened, NumberReader, readBoolean } from "./numbers.js";
import { SkippedRows } from "./skipped-rows.js";
import { syntaxCheck } from "./syntax-check.js";
import { position } from "./table-header.js";
import { UTF_16_PART } from "./unknown-format.js";

const OWN_COLUMNS = ["value", "encoding", "content_type", "ttl", "expires_at", "guard"];
const EXPORT_HEADER_WITHOUT_GUARD = "key,value,encoding,content_type,expires_at";
const SUM_LABELS = ["total", "totals", "subtotal", "grand total", "sum", "summe", "gesamt"];

/** What each column means: `own` has the columns of an entry's parts, `members` those of a document's, and `others` mean nothing. */
function layoutOf(header, { numbers = [], decimal, keyField }) {
  const { names, kind } = header;
  const lastColumns = new Map(names.map((name, column) => [name, column]));
  const twice = names.find((name, column) => name && lastColumns.get(name) > column);
  if (twice) throw new Error(`The file has the column ${quoted(twice)} twice. Rename one of them.`);
  const unknown = numbers.find((name) => position(names, name) < 0);
  if (unknown) throw new Error(`The numeric column ${quoted(unknown)} does not exist in the file.`);
  const columnOf = (name) => (kind === "rows" ? -1 : position(names, kind === "columns" ? `kv:${name}` : name));
  const own = { key: header.key, ...Object.fromEntries(OWN_COLUMNS.map((name) => [name, columnOf(name)])) };
  const rest = [...names.keys()].filter((column) => (column === own.key ? kind === "rows" && keyField === "keep" : !Object.values(own).includes(column)));
  const isMember = (column) => kind !== "entries" && names[column] !== "";
  const numeric = numbers.map((name) => position(names, name));
  return {
    ...header,
    own,
    numbers: new NumberReader(header.delimiter, decimal),
    members: rest.filter(isMember).map((column) => ({ column, name: kind === "columns" ? unguarded(names[column]) : names[column], isNumeric: numeric.includes(column) })),
    others: rest.filter((column) => !isMember(column)),
    cellsMin: 1 + Math.max(own.key, kind === "entries" ? own.value : names.findLastIndex(Boolean)),
  };
}

class Row {
  constructor(layout, cells) {
    Object.assign(this, { layout, cells });
    const guard = withoutInner(this.cell("guard"));
    const split = guard.includes("{") ? guard.indexOf("{") : guard.length;
    this.words = new Map(guard.slice(0, split).split(/\s+/u).map((word) => [word.split(":")[0], word.split(":")[1] ?? ""]));
    this.notes = guard.slice(split);
  }

  /** The cell of one of the entry's own parts, as it is written. */
  cell(name) {
    return this.cells[this.layout.own[name]] ?? "";
  }

  /** Gives what `work` gives; its error names the column. */
  inColumn(column, work) {
    return at(`column ${quoted(this.layout.names[column])}`, work);
  }

  refuse(name, reason) {
    this.inColumn(this.layout.own[name], () => { throw new Error(reason); });
  }

  /** Such a cell without its guards. */
  text(name) {
    const isGuarded = this.layout.kind === "columns";
    const first = isGuarded || this.words.get(name) === "" ? withoutFirst(this.cell(name)) : this.cell(name);
    const text = isGuarded || this.words.has(`${name}-inner`) ? withoutInner(first) : first;
    const length = this.words.get(`${name}-length`);
    if (length !== undefined && Number(length) !== text.length) {
      this.refuse(name, `it was exported with ${length} characters but now has ${text.length}, so a spreadsheet may have truncated it; if the change is intended, remove ${name}-length from the last column`);
    }
    return text;
  }

  key(isQuoted) {
    const { own, kind } = this.layout;
    // The blanks in an export or inside quotes are a part of the key.
    const trimmed = own.guard >= 0 ? this.text("key") : this.text("key").trim();
    const key = isQuoted ? this.text("key") : trimmed;
    if (!trimmed) this.refuse("key", "the key is empty");
    if (kind === "rows" && isShortened(trimmed)) {
      this.refuse("key", `${key} is a number whose last digits a spreadsheet has dropped; format the column as text, and save again`);
    }
    return key;
  }

  #member({ column, name, isNumeric }, notes) {
    const [cell, { kind, numbers }] = [this.cells[column] ?? "", this.layout];
    if (kind === "columns") return this.inColumn(column, () => readMember(cell, notes.get(name), numbers));
    if (!isNumeric) return quoted(cell);
    return this.inColumn(column, () => {
      const number = cell.trim() ? numbers.read(cell) : "null";
      if (!number) throw new Error(`${quoted(cell)} is not a number`);
      return number;
    });
  }

  /** The object that the columns of members make; null where the row has its value in one cell. */
  document() {
    if (this.notes && !isJson(this.notes)) this.refuse("guard", "its notes are not a JSON object");
    const notes = members(this.notes);
    const found = this.layout.members.map((member) => [member.name, this.#member(member, notes)]).filter(([, json]) => json !== null);
    if (this.layout.own.value >= 0 && !found.length && !notes.size) return null;
    if (this.cell("value")) this.refuse("value", "the row also has field columns; clear either the value or the fields");
    return object(found);
  }

  /** `value`, `encoding` and `content_type` of an item, from their cells. */
  wholeValue() {
    const exported = this.words.get("value");
    const isExact = exported && isRespelling(this.text("value"), exported);
    const value = isExact ? exported : this.text("value");
    const [encoding, type] = [this.cell("encoding").trim(), this.text("content_type").trim()];
    const more = [["encoding", encoding], ["content_type", type]].filter(([, text]) => text).map(([name, text]) => [name, quoted(text)]);
    if (!/^application\/json\s*(?:;|$)/iu.test(type)) return [["value", quoted(value)], ...more];
    // Earlier exports have quotes around the base64 of a document.
    if (encoding) return [["value", quoted(value.replaceAll('"', ""))], ...more];
    const wrong = mistake(value);
    // An item's JSON can't carry the white space around a document.
    if (!wrong && value !== value.trim() && value.includes("\n")) return [["value", quoted(base64OfText(value))], ["encoding", '"base64"'], ...more];
    // A cell such as `1.250` is valid JSON even if the point marks thousands.
    const mayBeNumber = wrong || (!isExact && isNumber(value.trim()));
    const json = mayBeNumber ? readBoolean(value) ?? this.inColumn(this.layout.own.value, () => this.layout.numbers.read(value)) : value.trim();
    if (!json) this.refuse("value", `the value is not JSON: ${wrong.message}`);
    return [["value", json], ...more];
  }
}

/** @param {string} firstCell */
function causeOfShortRow(firstCell) {
  if (firstCell === "```") return "it ends a code block of Markdown, so remove it";
  if (/^\(\d+ rows?\)$/u.test(firstCell)) return "it is the footer of psql, so export with psql --csv";
  return "the file may be truncated, or a cell may need quotes";
}

/** Throws if a row has a cell that would not be stored. */
function checkOtherColumns({ others, names }, cells, key) {
  const column = others.find((other) => cells[other]?.trim());
  if (column === undefined) return;
  const cause = names[column]
    ? `that is unknown, ${quoted(names[column])}; to keep it, choose a key “with the row as a document”, and to drop it`
    : `that has no name; name column ${column + 1} in the header, or to drop it`;
  refuseLoss(key, `has a cell in a column ${cause}`, "extra-fields");
}

function addRow(layout, { cells, quotedColumns }, place, items) {
  if ((cells[layout.key] ?? cells[0]).includes("\0")) throw new Error(UTF_16_PART);
  const size = `it has ${cells.length} ${cells.length === 1 ? "cell" : "cells"}, but the header has ${layout.names.length} columns`;
  if (cells.slice(layout.names.length).some((cell) => cell.trim())) throw new Error(`${size}; put quotes around cells that contain the delimiter`);
  if (cells.length < layout.cellsMin) throw new Error(`${size}; ${causeOfShortRow(cells[0].trim())}`);
  const row = new Row(layout, cells);
  const [key, document] = [row.key(quotedColumns.includes(layout.key)), row.document()];
  const entry = new Map([["key", quoted(key)], ...(document ? [["value", document]] : row.wholeValue())]);
  const [ttl, end] = [row.cell("ttl").trim(), row.cell("expires_at").trim()];
  if (ttl) entry.set("ttl", quoted(ttl));
  if (end) {
    const { text, hasZone } = readTime(end) ?? row.refuse("expires_at", `${quoted(end)} is not a timestamp such as 2026-11-22T21:00:00Z or 2026-11-22 21:00 UTC`);
    if (!hasZone) refuseLoss(key, "has an expiry time without a time zone; add one, such as Z or +01:00, or to read the time as UTC", "time-zones");
    entry.set("expires_at", quoted(text));
  }
  checkOtherColumns(layout, cells, key);
  const label = row.cell("key").trim().replace(/:$/u, "").toLowerCase();
  // The keys of an export are exact.
  const isExport = layout.own.guard >= 0;
  if (layout.kind === "entries" && layout.names.join() === EXPORT_HEADER_WITHOUT_GUARD && cells.some((cell) => cell.startsWith("'"))) {
    refuseLoss(key, "has a cell that starts with an apostrophe, which an export may have added; restore the export's last column, `guard`, or to keep the apostrophe", "escapes");
  }
  for (const warning of [
    !isExport && keyWarning(label),
    layout.kind === "rows" && SUM_LABELS.includes(label) && cells.some((cell) => /\d/u.test(cell)) && "came from a row that looks like a totals row",
    layout.kind === "rows" && label === layout.names[layout.key].toLowerCase() && "came from a row that looks like the header of another table",
    cells.length <= layout.names.findLastIndex(Boolean) && "came from a row with fewer cells than the header",
    cells.length > layout.names.length && "came from a row with empty cells beyond the last column",
  ]) items.warn(warning, key);
  items.add(entry, place);
}

/** Reads a row, unless a database would mean something else by it. That can also be the reason why it is not valid CSV. */
function checkedRow(text, from, header, check) {
  let row;
  try {
    row = readRow(text, from, header);
  } catch (error) {
    const lineEnd = text.indexOf("\n", from);
    check(text.slice(from, lineEnd < 0 ? undefined : lineEnd + 1));
    throw error;
  }
  check(text.slice(from, row.end));
  return row;
}

/** Each row below the header, as `{cells, quotedColumns, number, isUnterminated}`. */
function* rowsOf(text, header) {
  const check = syntaxCheck(text, header);
  for (let [from, number] = [header.end, header.row + 1]; from < text.length; number += 1) {
    const { cells, quotedColumns, end } = at(`Row ${number}`, () => checkedRow(text, from, header, check));
    yield { cells, quotedColumns, number, isUnterminated: end >= text.length && !/[\r\n]/u.test(text.at(-1)) };
    from = end;
  }
}

/** Converts rows until one of their numbers decides the decimal separator. */
function probeNumbers(text, layout) {
  if (layout.own.content_type < 0 && layout.kind !== "columns" && !layout.members.some(({ isNumeric }) => isNumeric)) return;
  try {
    for (const { cells } of rowsOf(text, layout)) {
      if (layout.numbers.decision) return;
      if (!cells.some((cell) => /^[\d+-]*[.,][\deE+-]*$/u.test(cell.trim()))) continue;
      const row = new Row(layout, cells);
      if (!row.document()) row.wholeValue();
    }
  } catch {
    // The error is reported when the row is read again.
  }
}

/** Adds the rows below a header to `items`, and returns warnings about the file. Options are `numbers` (names of columns), `decimal` and `keyField`. */
export function readTable(text, header, options, items) {
  const layout = layoutOf(header, options);
  const skipped = new SkippedRows(layout);
  skipped.checkPreamble(text.slice(0, header.end));
  probeNumbers(text, layout);
  layout.numbers.isProbing = false;
  for (const { cells, quotedColumns, number, isUnterminated } of rowsOf(text, header)) {
    const place = `Row ${number}`;
    if (isUnterminated && layout.own.guard >= 0 && cells.length <= layout.names.findLastIndex(Boolean)) {
      throw new Error(`${place}: the export ends in the middle of this row, so the file is probably truncated`);
    }
    at(place, () => skipped.skips(cells, number) || addRow(layout, { cells, quotedColumns }, place, items));
  }
  const hasNoHeader = isNumber(header.names[header.key]) && `Row ${header.row} is used as the header, but it looks like data. If it is, add a header.`;
  return [hasNoHeader, ...skipped.warnings].filter(Boolean);
}

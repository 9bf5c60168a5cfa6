// The rows of a table as entries. `docs/guides/import-export.md` has the rules, and `crates/kvstore/tests/tables.json` the cases that this shares
// with `kvstore import`.

import { base64OfText } from "../bytes.js";
import { isJson, members, mistake, object } from "../json.js";
import { readRow } from "./csv.js";
import { unguarded, withoutFirst, withoutInner } from "./guards.js";
import { at, quoted, readTime } from "./items.js";
import { readMember } from "./member-cells.js";
import { decimalOf, isRespelling, isShortened, readBoolean, readNumber } from "./numbers.js";
import { position } from "./table-header.js";

const OWN_COLUMNS = ["value", "encoding", "content_type", "ttl", "expires_at", "guard"];

/** What each column means: `own` has the columns of an entry's parts, `members` those of a document's, and `others` mean nothing. */
function layoutOf(header, { prefix = "", numbers = [], decimal }) {
  const { names, kind } = header;
  const lastColumns = new Map(names.map((name, column) => [name, column]));
  const twice = names.find((name, column) => name && lastColumns.get(name) > column);
  if (twice) throw new Error(`The file has the column ${quoted(twice)} twice. Rename one of them.`);
  const unknown = numbers.find((name) => position(names, name) < 0);
  if (unknown) throw new Error(`The numeric column ${quoted(unknown)} does not exist in the file.`);
  const columnOf = (name) => (kind === "rows" ? -1 : position(names, kind === "columns" ? `kv:${name}` : name));
  const own = { key: header.key, ...Object.fromEntries(OWN_COLUMNS.map((name) => [name, columnOf(name)])) };
  const rest = [...names.keys()].filter((column) => !Object.values(own).includes(column));
  const isMember = (column) => kind !== "entries" && names[column] !== "";
  const numeric = numbers.map((name) => position(names, name));
  return {
    ...header,
    own,
    prefix,
    decimal: decimalOf(header.delimiter, decimal),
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

  key() {
    const { own, kind, prefix } = this.layout;
    // The blanks in an export are a part of the key.
    const key = own.guard >= 0 ? this.text("key") : this.text("key").trim();
    if (!key) this.refuse("key", "the key is empty");
    if (kind === "rows" && isShortened(key)) {
      this.refuse("key", `${key} is a number whose last digits a spreadsheet has dropped; format the column as text, and save again`);
    }
    return prefix + key;
  }

  #member({ column, name, isNumeric }, notes) {
    const [cell, { kind, decimal }] = [this.cells[column] ?? "", this.layout];
    if (kind === "columns") return this.inColumn(column, () => readMember(cell, notes.get(name), decimal));
    if (!isNumeric) return quoted(cell);
    return this.inColumn(column, () => {
      const number = cell.trim() ? readNumber(cell, decimal) : "null";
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
    const value = exported && isRespelling(this.text("value"), exported) ? exported : this.text("value");
    const [encoding, type] = [this.cell("encoding").trim(), this.text("content_type").trim()];
    const more = [["encoding", encoding], ["content_type", type]].filter(([, text]) => text).map(([name, text]) => [name, quoted(text)]);
    if (!/^application\/json\s*(?:;|$)/iu.test(type)) return [["value", quoted(value)], ...more];
    // Earlier exports have quotes around the base64 of a document.
    if (encoding) return [["value", quoted(value.replaceAll('"', ""))], ...more];
    const wrong = mistake(value);
    // An item's JSON can't carry the white space around a document.
    if (!wrong && value !== value.trim() && value.includes("\n")) return [["value", quoted(base64OfText(value))], ["encoding", '"base64"'], ...more];
    const json = wrong ? readBoolean(value) ?? this.inColumn(this.layout.own.value, () => readNumber(value, this.layout.decimal)) : value.trim();
    if (!json) this.refuse("value", `the value is not JSON: ${wrong.message}`);
    return [["value", json], ...more];
  }
}

function addRow(layout, cells, place, items) {
  const size = `it has ${cells.length} cells, but the header has ${layout.names.length} columns`;
  if (cells.slice(layout.names.length).some((cell) => cell.trim())) throw new Error(`${size}; put quotes around cells that contain the delimiter`);
  if (cells.length < layout.cellsMin) throw new Error(`${size}; the file may be truncated, or a cell may need quotes`);
  const row = new Row(layout, cells);
  const [key, document] = [row.key(), row.document()];
  const entry = new Map([["key", quoted(key)], ...(document ? [["value", document]] : row.wholeValue())]);
  const [ttl, end] = [row.cell("ttl").trim(), row.cell("expires_at").trim()];
  if (ttl) entry.set("ttl", quoted(ttl));
  if (end) {
    const { time, hasZone } = readTime(end) ?? row.refuse("expires_at", `${quoted(end)} is not a timestamp such as 2026-11-22T21:00:00Z or 2026-11-22 21:00`);
    if (!hasZone) items.warn("had a time without a time zone, which is read as UTC");
    entry.set("expires_at", quoted(new Date(time).toISOString()));
  }
  for (const column of layout.others.filter((other) => cells[other]?.trim())) {
    items.warn(`had a cell in ${layout.names[column] ? `the unknown column ${quoted(layout.names[column])}` : "a column without a name"}, which is not kept`);
  }
  items.add(entry, place);
}

/** Adds the rows below a header to `items`. Options are `prefix`, `numbers` (names of columns) and `decimal`. */
export function readTable(text, header, options, items) {
  const layout = layoutOf(header, options);
  const isHeader = (cells) => cells.length === header.names.length && cells.every((cell, column) => cell.trim() === header.names[column]);
  for (let [from, number] = [header.end, header.row + 1]; from < text.length; number += 1) {
    const place = `Row ${number}`;
    const { cells, end } = at(place, () => readRow(text, from, header));
    if (isHeader(cells)) items.warn("repeated the header, and will not be stored");
    else if (cells.some((cell) => cell.trim())) at(place, () => addRow(layout, cells, place, items));
    from = end;
  }
}

// Entries as a file, in the forms that `kvstore export` writes. `crates/kvstore/tests/tables.json` has the cases that both share.
// It knows no element of the page, and reads nothing.

import { isLongerThan } from "../bytes.js";
import { appendLines } from "../collections/append-lines.js";
import { DOCUMENT_BYTES_MAX } from "../collections/paged-hashes.js";
import { members, object, withoutLineBreaks } from "../json.js";
import { asBytes } from "../stored.js";
import { writeRow } from "./csv.js";
import { guardJson, guardLiteral, guardText } from "./guards.js";
import { libraryLine } from "./libraries.js";
import { writeMember } from "./member-cells.js";
import { decimalOf, isAmount, isNumber, isPlain } from "./numbers.js";

const LAST_COLUMNS = ["value", "encoding", "content_type", "expires_at", "guard"];
/** What a cell of Excel holds. */
const CELL_CHARS_MAX = 32_767;
const COLUMNS_MAX = 1000;
const COLUMN_NAME_BYTES_MAX = 255;
/** An import accepts a longer line only if it is marked, as in `crates/transfer/src/large_line.rs`. */
const UNMARKED_LINE_BYTES_MAX = (64 << 20) - 5;

function valueLine(entry, isCompact) {
  const hasLineBreaks = entry.form === "document" && /[\r\n]/u.test(entry.value);
  const { key, form, value, type, expiresAt, redisName } = !hasLineBreaks ? entry : isCompact ? { ...entry, value: withoutLineBreaks(entry.value) } : asBytes(entry);
  const parts = [["key", key], ["value", value], ["encoding", form === "base64" ? form : null], ["content_type", type], ["expires_at", expiresAt], ["redis_name", redisName]];
  const line = object(parts.filter(([, text]) => text !== null).map(([name, text]) => [name, name === "value" && form === "document" ? text : JSON.stringify(text)]));
  return entry.isPagedHash && isLongerThan(line, DOCUMENT_BYTES_MAX) ? `${line.slice(0, -1)},"paged":true}` : line;
}

function linesOfEntry(entry, isCompact) {
  const { head } = entry;
  if (!head?.isPaged) return [valueLine(entry, isCompact)];
  // Only the head of a small hash with field TTLs has its elements. Those of other collections follow in their own parts.
  return head.elements ? appendLines({ ...entry, type: head.kind, isFirst: true, elements: head.elements.map((field) => JSON.stringify(field)) }) : [];
}

const membersOf = ({ form, value }) => (form === "document" && value.trimStart().startsWith("{") ? members(value) : new Map());

/** The names of the members of all documents, in the order in which they first occur. An import trims names, and finds the header among lines. */
function columnsOf(entries) {
  const columns = new Map();
  const fits = (name) => name && name === name.trim() && !/[\r\n\0]/u.test(name) && new TextEncoder().encode(name).length <= COLUMN_NAME_BYTES_MAX;
  for (const entry of entries) {
    for (const name of membersOf(entry).keys()) if (columns.size < COLUMNS_MAX && !columns.has(name) && fits(name)) columns.set(name, columns.size);
  }
  return columns;
}

/** A row that is being written. Its last cell says what an import needs to undo guards and a spreadsheet's respelling of numbers. */
class Row {
  words = [];

  constructor(columns, decimal) {
    Object.assign(this, { columns, decimal });
  }

  /** With a column for each member, every apostrophe in a guard's place is one, and none is named. */
  #named(name, { text, hasFirst, hasInner }) {
    if (!this.columns) this.words.push(...[hasFirst && name, hasInner && `${name}-inner`].filter(Boolean));
    return text;
  }

  #key(key) {
    if (/^\d+$/u.test(key) && isNumber(key) && isPlain(key)) return key;
    const cell = this.#named("key", key === key.trim() ? guardText(key) : guardLiteral(key));
    if (key.includes("\r")) this.words.push(`key-length:${key.length}`);
    return cell;
  }

  #value({ form, value }) {
    const number = form === "document" ? isNumber(value.trim()) && value.trim() : form === "text" && isAmount(value) && value;
    if (number) {
      const cell = number.replace(".", this.decimal);
      if (!isPlain(number) || (form === "text" && cell !== number)) this.words.push(`value:${number}`);
      return cell;
    }
    const cell = this.#named("value", form === "document" ? guardJson(value) : guardText(value));
    if (cell.length > CELL_CHARS_MAX) this.words.push(`value-length:${value.length}`);
    return cell;
  }

  /** The cells of a document's members; null where they would not give the document again. */
  #members(entry) {
    const found = this.columns ? membersOf(entry) : new Map();
    if (!found.size) return null;
    const [cells, notes] = [Array(this.columns.size).fill(""), []];
    for (const [name, json] of found) {
      const cell = this.columns.has(name) && writeMember(json, this.decimal);
      if (!cell || cell.text.length > CELL_CHARS_MAX) return null;
      if (cell.needsNote) notes.push([name, json]);
      cells[this.columns.get(name)] = cell.text;
    }
    if (object(notes).length > CELL_CHARS_MAX) return null;
    if (notes.length) this.words.push(object(notes));
    return [...cells, "", "", ""];
  }

  #whole(given) {
    // Spreadsheets drop CR and NUL.
    const entry = given.form !== "base64" && /[\r\0]/u.test(given.value) ? asBytes(given) : given;
    const [value, encoding] = [this.#value(entry), entry.form === "base64" ? "base64" : ""];
    return [...Array(this.columns?.size ?? 0).fill(""), value, encoding, this.#named("content_type", guardText(entry.type ?? ""))];
  }

  cells(entry) {
    const cells = [this.#key(entry.key), ...(this.#members(entry) ?? this.#whole(entry)), entry.expiresAt ?? ""];
    return [...cells, guardJson(this.words.join(" ")).text];
  }
}

/** The JSON lines for a part of a snapshot. With `isCompact`, a document with line breaks loses them, in place of going as base64. */
export function asLines({ entry, page, code }, { isCompact }) {
  const lines = entry ? linesOfEntry(entry, isCompact) : page ? appendLines(page) : [libraryLine(code)];
  return lines.map((line) => (isLongerThan(line, UNMARKED_LINE_BYTES_MAX) ? `{"large":true,${line.slice(1)}\n` : `${line}\n`));
}

/** The lines of a table. With `columns`, each member of a document has its own. */
export function asTable(entries, { columns: hasColumns, delimiter = ",", decimal, bom = delimiter === ";" } = {}) {
  const columns = hasColumns ? columnsOf(entries) : null;
  const names = [...columns?.keys() ?? []].map((name) => (/^key$|^kv:/iu.test(name) ? guardLiteral(name) : guardText(name)).text);
  const header = writeRow(["key", ...names, ...LAST_COLUMNS.map((name) => (columns ? `kv:${name}` : name))], delimiter);
  return [bom ? `\ufeff${header}` : header, ...entries.map((entry) => writeRow(new Row(columns, decimalOf(delimiter, decimal)).cells(entry), delimiter))];
}

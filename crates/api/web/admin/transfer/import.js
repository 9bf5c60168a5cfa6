// A file as entries, in the forms that `kvstore import` reads. It knows no element of the page, and sends nothing.

import { Items, quoted } from "./items.js";
import { formOfJson, readJson } from "./json-import.js";
import { findHeader, likelyNames } from "./table-header.js";
import { readTable } from "./table-import.js";
import { startsWithSection, UNKNOWN_FORMAT, UTF_16_PART } from "./unknown-format.js";

/** Files that are no text, by their first bytes. */
const SIGNATURES = [
  [/^PK\x03\x04/u, "a workbook, or another ZIP archive: save the sheet as “CSV UTF-8”, or unpack it"],
  [/^\xd0\xcf\x11\xe0/u, "a workbook: save the sheet as “CSV UTF-8”"],
  [/^(?:REDIS0|VALKEY0)/u, "a Redis or Valkey dump: use kvstore import on the command line"],
  [/^SQLite format 3\0/u, "a SQLite database: export a table with sqlite3 -csv -header, and import that"],
  [/^(?:\x1f\x8b|\x28\xb5\x2f\xfd)/u, "compressed: unpack it"],
  [/^\xfd7zXZ\0/u, "compressed with xz: decompress it first"],
  [/^.{4}1AY&SY/su, "compressed with bzip2: decompress it first"],
  [/^\x04\x22\x4d\x18/u, "compressed with LZ4: decompress it first"],
  [/^7z\xbc\xaf/u, "a 7-Zip archive: unpack it first"],
  [/^.{257}ustar(?: {2})?\0/su, "a tar archive: unpack it first"],
];
const BINARY = "The file is binary data, UTF-32, or UTF-16 without a byte order mark. Convert it to JSON or CSV in UTF-8, or use kvstore import --encoding.";

/** Returns whether a text starts with too many control characters. */
const isBinary = (text) => text.slice(0, 10_000).replace(/[^\0-\x08\x0e-\x19]/gu, "").length > Math.min(text.length, 10_000) / 64;

/** Returns whether a later line starts with a byte order mark of UTF-16. */
const hasUtf16Part = (bytes) => bytes.some((byte, at) => byte === 0x0a && ["255,254", "254,255"].includes(bytes.subarray(at + 1, at + 3).join()));

/** The text of a file in UTF-8, or in UTF-16 with a byte order mark. */
export function decode(bytes) {
  const first = String.fromCharCode(...bytes.subarray(0, 512));
  const [, other] = SIGNATURES.find(([signature]) => signature.test(first)) ?? [];
  if (other) throw new Error(`The file is ${other}.`);
  const encoding = { "\xff\xfe": "utf-16le", "\xfe\xff": "utf-16be" }[first.slice(0, 2)] ?? "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    if (encoding === "utf-8" && hasUtf16Part(bytes)) throw new Error(`The file cannot be read, because ${UTF_16_PART}.`);
    if (isBinary(new TextDecoder(encoding).decode(bytes.subarray(0, 10_000)))) throw new Error(BINARY);
    throw new Error(`The file is not ${encoding.toUpperCase()}. Save it as UTF-8, or as “CSV UTF-8” in a spreadsheet, or use kvstore import --encoding.`);
  }
}

/**
 * What a text holds, and what has to be chosen before it can be read: `{isTable, form, keys, question}`. The form "rows" needs one of
 * the `keys`. A table takes the option `delimiter`.
 */
export function examine(text, fileName, { delimiter } = {}) {
  if (!text.trim()) throw new Error("The file is empty.");
  const header = findHeader(text, { delimiter });
  // UTF-16 without a byte order mark can be valid UTF-8, but then its first line has a NUL character.
  if (/^[^\r\n]*\0/u.test(text.slice(0, 10_000).trimStart()) || (!header && isBinary(text))) throw new Error(BINARY);
  if (/^\s*[{[]/u.test(text) && !startsWithSection(text) && !(header && /\.[ct]sv$/iu.test(fileName))) return formOfJson(text, fileName);
  // Lines of JSON below something else are no table, though they have commas.
  if (!header && /^[{[]\s*["{]/mu.test(text.slice(0, 10_000))) return formOfJson(text, fileName);
  const keys = header?.names.filter(Boolean) ?? likelyNames(text, { delimiter });
  const question = keys.length ? "Choose the column that contains the keys." : UNKNOWN_FORMAT;
  return { isTable: true, form: header?.kind ?? "rows", keys, question };
}

/**
 * The entries of a text that was examined: `{all, libraries, warnings}`. Options are `key`, `keyField`, `prefix`, `isMap` for JSON, and `numbers`, `delimiter`
 * and `decimal` for tables. It throws at the first fault, with its place.
 */
export function read(text, examined, options) {
  if (examined.form === "rows" && options.key === undefined && !options.isMap) throw new Error(examined.question);
  const items = new Items(options.prefix);
  const header = examined.isTable && findHeader(text, options);
  if (examined.isTable && !header) throw new Error(examined.keys.length ? `The file has no column ${quoted(options.key)}.` : examined.question);
  const notes = header ? readTable(text, header, options, items) : readJson(examined, options, items);
  items.dropExpiredHashes();
  return { all: items.all, libraries: items.libraries, warnings: [...(notes ?? []), ...items.warnings] };
}

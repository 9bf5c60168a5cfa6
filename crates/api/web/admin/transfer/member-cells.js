// A member of a document as a cell, and back. Where the cell does not give the member exactly, the row has a note with its JSON.

import { mistake, withoutLineBreaks } from "../json.js";
import { guardJson, guardLiteral, guardText, isConvertible, unguarded } from "./guards.js";
import { readTime } from "./items.js";
import { isAmount, isNumber, isPlain, isRespelling, readBoolean } from "./numbers.js";

const AS_TEXT = "start the cell with an apostrophe to store a string";

/** `{text, needsNote}` of a member's JSON; null where a spreadsheet would not keep it. */
export function writeMember(json, decimal) {
  if (json === "null" || json === '""') return { text: "", needsNote: true };
  if (isNumber(json)) return { text: json.replace(".", decimal), needsNote: !isPlain(json) };
  if (!json.startsWith('"')) return guardJson(withoutLineBreaks(json));
  const text = JSON.parse(json);
  if (/[\r\0]/u.test(text) || !text.isWellFormed()) return null;
  if (isAmount(text)) return { text: text.replace(".", decimal), needsNote: true };
  return /^\s*[{[]/u.test(text) ? guardLiteral(text) : guardText(text);
}

/** The JSON of a cell; null where the document has no such member. It throws where the cell has no certain meaning. */
export function readMember(cell, note, numbers) {
  if (note !== undefined && (writeMember(note, numbers.default)?.text === cell || isRespelling(cell, note.replaceAll('"', "")))) return note;
  if (!cell) return null;
  const text = unguarded(cell);
  if (cell.startsWith("'") || note?.startsWith('"')) return JSON.stringify(text);
  if (/^[{[]/u.test(text)) {
    const wrong = mistake(text);
    if (wrong) throw new Error(`it is not JSON: ${wrong.message}; ${AS_TEXT}`);
    return text.trim();
  }
  const scalar = readBoolean(text) ?? numbers.read(text);
  if (scalar) return scalar;
  if (isConvertible(text) && !readTime(text.slice(0, 10))) {
    throw new Error(`${JSON.stringify(text)} may be a number that a spreadsheet has converted; write the number, or ${AS_TEXT}`);
  }
  return JSON.stringify(text);
}

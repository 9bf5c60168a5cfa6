// Entries of the server's answers, taken apart and put together as items that store the same bytes.

import { base64OfText } from "./bytes.js";
import { parseHead } from "./collections/heads.js";
import { verbatimMembers } from "./json.js";

const INFLATED_CHARS_MIN = 1 << 20;

/** An entry of an answer: `form` is "document", "text" or "base64", and `value` is the text of that form. A collection has a `head`. */
export function parseEntry(json) {
  const entry = verbatimMembers(json);
  const parsed = (name) => JSON.parse(entry.get(name) ?? "null");
  const type = parsed("content_type");
  const form = entry.has("encoding") ? "base64" : type === "application/json" ? "document" : "text";
  const value = form === "document" ? entry.get("value") : parsed("value");
  return { key: parsed("key"), redisName: parsed("redis_name"), form, value, type, expiresAt: parsed("expires_at"), revision: entry.get("revision"), head: form === "text" ? parseHead(type, value) : null };
}

export const asBytes = (entry) => ({ ...entry, form: "base64", value: base64OfText(entry.value) });

/** An item would lose the white space around a document, and write the escapes of a string in its own way. */
export const isAltered = (json) => /[\r\n]|^\s|\s$/u.test(json) || (json.startsWith('"') && JSON.stringify(JSON.parse(json)) !== json);

/** JSON has six characters for most control characters, so a large text such as a Redis bitmap would not fit into a request. */
const isInflated = (text) => text.length > INFLATED_CHARS_MIN && /[\0-\x07\x0b\x0e-\x1f]/u.test(text);

/** The members that store an entry again, byte for byte: JSON texts without line breaks. */
export function itemMembers(given) {
  const needsBase64 = given.form === "document" ? isAltered(given.value) : given.form === "text" && isInflated(given.value);
  const { key, form, value, type } = needsBase64 ? asBytes(given) : given;
  const parts = [["key", key], ["value", value], ["encoding", form === "base64" ? form : null], ["content_type", type], ["redis_name", given.redisName ?? null]];
  return parts.filter(([, text]) => text !== null).map(([name, text]) => [name, name === "value" && form === "document" ? text : JSON.stringify(text)]);
}

// @ts-check
// Parses command lines and formats replies in the style of redis-cli.

import { fromBase64 } from "../bytes.js";

/** @typedef {string | number | bigint | null | {error: string} | unknown[]} Reply Strings are in base64, except for the status `OK`. */

const ARGUMENT = /(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*)'|([^\s"']\S*))(?:\s+|$)/guy;
/** @type {Record<string, string>} */
const ESCAPES = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\u0007" };
/** A reply can have many megabytes, and laying out that much text would freeze the page. */
const REPLY_CHARS_MAX = 20_000;

/**
 * @param {string} quoted
 * @returns {string}
 */
function unescapeQuoted(quoted) {
  try {
    return quoted.replaceAll(/(?:\\x[\da-fA-F]{2})+|\\(.)/gu,
      (bytes, letter) => (letter ? ESCAPES[letter] ?? letter : decodeURIComponent(bytes.replaceAll("\\x", "%"))));
  } catch {
    throw new Error("An argument is not valid UTF-8. Use redis-cli to send binary data.");
  }
}

/**
 * Splits a line that starts with a command into its arguments.
 * @param {string} line
 * @returns {string[]}
 */
export function parseCommand(line) {
  const found = [...line.matchAll(ARGUMENT)];
  if (found.map(([text]) => text).join("") !== line) throw new Error("The quotes are unbalanced. Close each quote, and put a space between arguments.");
  return found.map(([, double, single, bare]) => bare ?? single?.replaceAll("\\'", "'") ?? unescapeQuoted(double));
}

/**
 * Line breaks in text are kept, so that the reply to `INFO` is readable.
 * @param {string} base64
 * @returns {string}
 */
function quote(base64) {
  const bytes = fromBase64(base64.slice(0, 4 * REPLY_CHARS_MAX));
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    const text = decoder.decode(bytes, { stream: base64.length > 4 * REPLY_CHARS_MAX });
    return `"${text.replaceAll(/["\\]/gu, "\\$&").replaceAll("\0", "\\x00")}"`;
  } catch {
    const isPlain = (/** @type {number} */ byte) => /[ !#-[\]-~]/u.test(String.fromCodePoint(byte));
    return `"${Array.from(bytes, (byte) => (isPlain(byte) ? String.fromCodePoint(byte) : `\\x${byte.toString(16).padStart(2, "0")}`)).join("")}"`;
  }
}

/**
 * @param {Reply} reply
 * @param {string} indent
 * @returns {string}
 */
function format(reply, indent) {
  if (reply === null) return "(nil)";
  if (typeof reply === "string") return reply === "OK" ? reply : quote(reply);
  if (typeof reply !== "object") return `(integer) ${reply}`;
  if (!Array.isArray(reply)) return `(error) ${reply.error}`;
  let text = "";
  for (let at = 0; at < reply.length && text.length <= REPLY_CHARS_MAX; at += 1) {
    const label = `${String(at + 1).padStart(String(reply.length).length)}) `;
    text += (at ? `\n${indent}` : "") + label + format(/** @type {Reply} */ (reply[at]), indent + " ".repeat(label.length));
  }
  return text || "(empty array)";
}

/**
 * @param {Reply} reply
 * @returns {string}
 */
export function formatReply(reply) {
  const text = format(reply, "");
  return text.length > REPLY_CHARS_MAX ? `${text.slice(0, REPLY_CHARS_MAX)}…\n(The reply is truncated. Use kvstore redis to see all of it.)` : text;
}

// @ts-check
// Shows and parses the bytes of Redis names as `\x81`. The server stores NUL and each byte that is not valid UTF-8 as a private-use
// character (see `crates/types/src/escape.rs`), and browsers draw all of those as the same empty box.

import { html } from "../preact.js";

const ESCAPE_BASE = 0x10_FE00;
const STORED_BYTE = /[\u{10FE00}\u{10FE80}-\u{10FEFF}]/gu;
/* oxlint-disable no-control-regex -- Control characters are shown as bytes too. */
const SHOWN_BYTES = /([\u{10FE00}\u{10FE80}-\u{10FEFF}\u0001-\u0008\u000b\u000c\u000e-\u001f\u007f]+)/u;
const ESCAPED_IN_NAME = /[\u{10FE00}\u{10FE80}-\u{10FEFF}\u0001-\u001f\u007f]|\\(?=x[\da-fA-F]{2})/gu;
/* oxlint-enable no-control-regex */
/** Matches the escapes that may form one UTF-8 character, or else a single escape. */
const TYPED_BYTES = /\\x[cdCD][\da-fA-F]\\x[89abAB][\da-fA-F]|\\x[eE][\da-fA-F](?:\\x[89abAB][\da-fA-F]){2}|\\x[fF][0-4](?:\\x[89abAB][\da-fA-F]){3}|\\x[\da-fA-F]{2}/gu;
/** Also matches `\\`, so that its second backslash never starts an escape. */
const ESCAPE_IN_JSON = /\\\\|\\x(00|[89a-fA-F][\da-fA-F])/gu;

/** The length of the longest key if all its characters are escaped. */
export const ESCAPED_NAME_CHARS_MAX = 255 * 4;

/**
 * @param {string} character
 * @returns {string}
 */
const hexEscape = (character) => `\\x${((character.codePointAt(0) ?? 0) % ESCAPE_BASE).toString(16).padStart(2, "0")}`;

/**
 * @param {string} digits
 * @returns {string}
 */
function storedByte(digits) {
  const byte = Number.parseInt(digits, 16);
  return String.fromCodePoint(byte > 0 && byte < 0x80 ? byte : ESCAPE_BASE + byte);
}

/**
 * Renders a text. Bytes get their own style, so that they differ from a text that contains `\x00` literally.
 * @param {string} text
 * @param {(part: string) => unknown} renderText Renders the parts between the bytes.
 * @returns {unknown[]}
 */
export const withBytes = (text, renderText = (part) => part) =>
  text.split(SHOWN_BYTES).map((part, at) => (at % 2 ? html`<span class="byte">${Array.from(part, hexEscape).join("")}</span>` : renderText(part)));

/**
 * Returns a name for places without styles, such as input fields. A backslash that would look like an escape becomes `\x5c`.
 * @param {string} name
 * @returns {string}
 */
export const escapeName = (name) => name.replaceAll(ESCAPED_IN_NAME, hexEscape);

/**
 * Reverses `escapeName`. Bytes that are valid UTF-8 become their character, because a Redis client could not reach the key otherwise.
 * @param {string} typed
 * @returns {string}
 */
export const unescapeName = (typed) => typed.replaceAll(TYPED_BYTES, (escapes) => {
  const bytes = escapes.split("\\x").slice(1);
  const character = new TextDecoder("utf-8", { ignoreBOM: true }).decode(Uint8Array.from(bytes, (digits) => Number.parseInt(digits, 16)));
  const isValid = bytes.length > 1 && Array.from(character).length === 1 && character.search(STORED_BYTE) < 0;
  return isValid ? character : bytes.map(storedByte).join("");
});

/**
 * Escapes the bytes in a valid JSON document. The result is unambiguous, because JSON itself has no `\x` escape.
 * @param {string} json
 * @returns {string}
 */
export const escapeJson = (json) => json.replaceAll(STORED_BYTE, hexEscape);

/**
 * Reverses `escapeJson`.
 * @param {string} typed
 * @returns {string}
 */
export const unescapeJson = (typed) => typed.replaceAll(ESCAPE_IN_JSON, (found, digits) => (digits ? storedByte(digits) : found));

/**
 * Replaces each escaped byte with plain text of the same length, so that a JSON syntax check reports the right positions.
 * @param {string} typed
 * @returns {string}
 */
export const maskEscapes = (typed) => typed.replaceAll(ESCAPE_IN_JSON, (found, digits) => (digits ? "____" : found));

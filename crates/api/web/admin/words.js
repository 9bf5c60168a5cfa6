// How the data browser writes times, sizes, counts and keys.

import { withBytes } from "./redis/escapes.js";
import { html } from "./preact.js";

const UNITS = [["year", 31_557_600], ["month", 2_629_800], ["day", 86_400], ["hour", 3600], ["minute", 60], ["second", 1]];
const SHORT = { year: "y", month: "mo", day: "d", hour: "h", minute: "min", second: "s" };

function largest(seconds) {
  const [unit, length] = UNITS.find(([, each]) => seconds >= each) ?? UNITS.at(-1);
  return [Math.floor(seconds / length), unit];
}

const secondsTo = (time) => (Date.parse(time) - Date.now()) / 1000;

/** "3 minutes", from a number of seconds. */
export function duration(seconds) {
  const [count, unit] = largest(seconds);
  return counted(count, unit);
}

/** "3 minutes ago"; the clock of the server may be a little ahead. */
export function ago(time) {
  const seconds = -secondsTo(time);
  return seconds < 5 ? "just now" : `${duration(seconds)} ago`;
}

/** "3 min", for a column of a table. */
function shortDuration(seconds) {
  const [count, unit] = largest(seconds);
  return `${count} ${SHORT[unit]}`;
}

export function shortAgo(time) {
  const seconds = -secondsTo(time);
  return seconds < 5 ? "just now" : `${shortDuration(seconds)} ago`;
}

export const timeLeft = (time) => Math.max(0, secondsTo(time));
/** The exact time, in the reader's zone and in that of the server's answers. */
export const exact = (time) => `${new Date(time).toLocaleString(undefined, { dateStyle: "full", timeStyle: "long" })}\n${time}`;

export const counted = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;

/** "500 of 3,000 keys restored", and the share of the next one that is done, if it takes several requests. */
export const partOf = (done, whole, share = 0) => `${done.toLocaleString("en")} of ${whole}${share ? `, and ${Math.floor(100 * share)}% of the next one` : ""}`;

/** "1,234 keys", from a count that may not have ended. */
export function keyCount(count) {
  if (!count) return "";
  return count.state === "exact" ? counted(count.total, "key") : `${count.total.toLocaleString("en")}+ keys`;
}

/** The first of many names, and how many more there are. */
export const some = (names) => names.slice(0, 3).join(", ") + (names.length > 3 ? ` and ${(names.length - 3).toLocaleString("en")} more` : "");

export function size(bytes) {
  if (bytes < 1024) return `${bytes} B`;
  const power = Math.min(3, Math.floor(Math.log2(bytes) / 10));
  const scaled = bytes / 1024 ** power;
  return `${scaled.toFixed(scaled < 10 ? 1 : 0)} ${["", "KiB", "MiB", "GiB"][power]}`;
}

const INVISIBLE = /^ +| +$| {2,}|[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\u00a0]/gu;
const SIGNS = { "\t": "⇥", "\n": "↵", "\r": "␍", "\u00a0": "⍽" };

function sign(text) {
  if (text.startsWith(" ")) return "␣".repeat(text.length);
  return SIGNS[text] ?? `U+${text.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`;
}

/** A key with escapes for its binary bytes, and with signs for its invisible characters. */
export const visible = (key) => withBytes(key, withSigns);

/** The signs are drawn by the style, so that the key itself is what is copied. */
function withSigns(key) {
  const parts = [];
  let from = 0;
  for (const { 0: hidden, index } of key.matchAll(INVISIBLE)) {
    parts.push(key.slice(from, index), html`<span class="invisible" data-sign=${sign(hidden)}>${hidden}</span>`);
    from = index + hidden.length;
  }
  return [...parts, key.slice(from)];
}

// The entries of an import, whatever form the file has: each is checked here, before anything is sent, and what is lost is counted.

import { hasPassed } from "../batches.js";
import { isAppendLine, parseAppendLine } from "../collections/append-lines.js";
import { fieldArrays } from "../collections/paged-hashes.js";
import { mistake, object } from "../json.js";
import { databaseOf } from "../redis/databases.js";
import { codeOfLine, isLibraryLine } from "./libraries.js";

const KEY_CHARS_MAX = 255;
const EXAMPLES_MAX = 5;
const EXAMPLE_CHARS_MAX = 60;
const TTL_SECONDS_MAX = 315_360_000;
/** Some languages write an unset time as the year 1, or as the start of 1970 in any time zone. */
const UNSET_TIMES_END = Date.UTC(1970, 0, 2);
const EXPIRES_AT_MAX = Date.UTC(9999, 0);
export const ITEM_MEMBERS = ["key", "value", "encoding", "content_type", "ttl", "expires_at", "version", "revision", "created_at", "updated_at", "paged", "large", "redis_name"];

export const quoted = JSON.stringify;

/** Gives what `work` gives; its error begins with the place. */
export function at(place, work) {
  try {
    return work();
  } catch (error) {
    throw new Error(`${place}: ${error.message}`, { cause: error });
  }
}

/**
 * Refuses an entry that can only be stored by dropping or guessing something.
 * @param {string} key
 * @param {string} cause Ends with what the command would do, such as "to drop it".
 * @param {string} name The name of the loss in `crates/transfer/src/import/loss.rs`.
 * @returns {never}
 */
export function refuseLoss(key, cause, name) {
  throw new Error(`the entry ${quoted(key)} ${cause}, use kvstore import --accept-loss ${name}`);
}

/**
 * Converts an HTTP date, and the other spellings of UTC and of "never", to RFC 3339.
 * @param {string} text
 */
function respelledTime(text) {
  const [, day, month, year, rest] = /^(?:[A-Z]{3}, )?(\d\d?) ([A-Z]{3}) (\d{4})( .*)$/u.exec(text) ?? [];
  const monthNumber = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC".split(" ").indexOf(month) + 1;
  const ordered = day ? `${year}-${String(monthNumber).padStart(2, "0")}-${day.padStart(2, "0")}${rest}` : text;
  return ordered.replace(/(?: \+0000)? (?:UTC|GMT)$/u, "Z").replace(/^INFINITY$/u, "9999-12-31T00:00Z");
}

/** `{time, text, hasZone}` of RFC 3339 or an HTTP date, or of a date with perhaps a time of day, which is taken as UTC; null for anything else.
 * `time` is in milliseconds, and `text` is in UTC and keeps the microseconds. */
export function readTime(text) {
  const [, day, clock = "00:00", zone] = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d(?::?\d\d)?)?)?$/u.exec(respelledTime(text.toUpperCase())) ?? [];
  const time = Date.parse(`${day}T${clock}${zone?.length === 3 ? `${zone}:00` : zone ?? "Z"}`);
  // JavaScript takes the 30th of February.
  if (Number.isNaN(time) || !new Date(day).toISOString().startsWith(day)) return null;
  const microseconds = clock.split(".")[1]?.slice(3, 6) ?? "";
  return { time, text: `${new Date(time).toISOString().slice(0, -1)}${microseconds}Z`, hasZone: Boolean(zone) };
}

function string(entry, name) {
  const json = entry.get(name) ?? "null";
  if (json !== "null" && !json.startsWith('"')) throw new Error(`${quoted(name)} must be a string`);
  return JSON.parse(json);
}

function checkedKey(entry, prefix) {
  const given = string(entry, "key");
  if (!given) throw new Error("the key is empty");
  const key = prefix + given;
  if (key.length > KEY_CHARS_MAX && [...key].length > KEY_CHARS_MAX) {
    const remedy = prefix && (entry.has("redis_name") || databaseOf(prefix)) ? "; use kvstore import --prefix, which shortens Redis names" : "";
    throw new Error(`${prefix && "with the prefix, "}the key has more than ${KEY_CHARS_MAX} characters${remedy}`);
  }
  if (key.includes("\0") || !key.isWellFormed()) throw new Error("the key contains a NUL character or an unpaired surrogate");
  return key;
}

function checkEncoding(entry) {
  const encoding = string(entry, "encoding");
  if (encoding === null) return;
  if (encoding.toLowerCase() !== "base64") throw new Error(`the encoding is ${quoted(encoding)}, but it must be "base64" or omitted`);
  entry.set("encoding", '"base64"');
  const digits = string(entry, "value");
  if (digits === null || digits.length % 4 || !/^[A-Za-z\d+/]*={0,2}$/.test(digits)) throw new Error("the value is not base64");
}

/** @param {Map<string, string>} entry */
function checkContentType(entry) {
  const type = string(entry, "content_type");
  if (type === null) return;
  if (!/^[ -~]{1,255}$/u.test(type) || type !== type.trim() || !type.includes("/")) throw new Error("invalid content_type; it must be a media type such as text/plain");
  if (!/^application\/json\s*(?:;|$)/iu.test(type) && !entry.get("value").startsWith('"')) throw new Error("the value must be a string unless content_type is application/json");
}

/**
 * Returns a warning if the exporting program has probably changed the key of a row.
 * @param {string} key
 * @returns {string | false}
 */
export function keyWarning(key) {
  if (/^(?:null|nan|\\n|#n\/a)$/iu.test(key)) return "had a key that looks like a placeholder for a missing value, which was kept as written";
  return /^-?\d+(?:[.,]00?|(?:[.,]\d+)?e\+\d+)$/iu.test(key) && "had a key that looks like an integer in floating-point notation, which was kept as written";
}

/** Counts the occurrences of each warning, and keeps the first few examples. */
export class Tally {
  /** @type {Map<string, {count: number, examples: string[]}>} */
  #counts = new Map();

  /**
   * @param {string} text
   * @param {string} [example]
   */
  add(text, example) {
    const found = this.#counts.get(text) ?? { count: 0, examples: [] };
    this.#counts.set(text, found);
    found.count += 1;
    if (example && found.examples.length < EXAMPLES_MAX) found.examples.push(example);
  }

  /**
   * @param {(count: string, text: string) => string} describe
   * @returns {string[]}
   */
  sentences(describe) {
    return [...this.#counts].map(([text, { count, examples }]) => {
      const more = count > examples.length ? ` and ${(count - examples.length).toLocaleString("en")} more` : "";
      return `${describe(count.toLocaleString("en"), text)}${examples.length ? `: ${examples.join(", ")}${more}` : ""}.`;
    });
  }
}

/** The seconds of a time to live, in any form that spreadsheets give them: `3600`, `3600.0`, `"3600"`. */
function seconds(json) {
  const text = json.replaceAll('"', "").trim();
  if (mistake(text) || !Number.isInteger(Number(text)) || Number(text) < 1) throw new Error(`"ttl" must be a positive integer, or be empty for no expiry; got ${json}`);
  if (Number(text) > TTL_SECONDS_MAX) {
    throw new Error(`"ttl" can be at most ${TTL_SECONDS_MAX} seconds (ten years), but is ${text}; if it is a Unix time, convert it to a date in expires_at, and if the value should not expire, leave it empty`);
  }
  return Number(text);
}

export class Items {
  /** By key: `{key, place, json, expiresAt}`. A collection in lines has `appends`, and may have no `json`. A paged hash also has `hash`. */
  #items = new Map();
  /** How many entries each warning is of. */
  #warnings = new Tally();
  /** The row of each key as text, or null for a collection in lines. */
  #seen = new Map();
  #libraries = new Set();
  #lastCollection;
  #prefix;
  /** The keys of expired collections, so that each is counted once. */
  #expired = new Set();

  /** @param {string} prefix The text that is prepended to every key. */
  constructor(prefix = "") {
    this.#prefix = prefix;
  }

  get all() {
    return [...this.#items.values()];
  }

  /** The code of each library of Redis functions. */
  get libraries() {
    return [...this.#libraries];
  }

  /** Sentences, each with its count. */
  get warnings() {
    return this.#warnings.sentences((count, text) => `${count} ${count === "1" ? "entry" : "entries"} ${text}`);
  }

  /** Counts one more entry of which this is to be said. The key has no prefix yet. */
  warn(text, key) {
    if (!text) return;
    const whole = `${this.#prefix}${key}`;
    this.#warnings.add(text, key && quoted(whole.length > EXAMPLE_CHARS_MAX ? `${whole.slice(0, EXAMPLE_CHARS_MAX)}…` : whole));
  }

  /**
   * Throws if a key has had a different row. An exact repetition loses nothing.
   * @param {string} key
   * @param {string | null} row
   */
  #checkRepetition(key, row) {
    const isLoss = this.#seen.has(key) && (row === null || this.#seen.get(key) !== row);
    if (isLoss) refuseLoss(key, "has the same key as an earlier row; to keep only the last row for each key", "repeated-keys");
    if (this.#seen.has(key)) this.warn("occurred again with the same contents, and counted once", key.slice(this.#prefix.length));
    this.#seen.set(key, row);
  }

  /** Adds a key with the JSON of its value. */
  put(key, value, place) {
    this.add(new Map([["key", quoted(key)], ["value", value]]), place);
  }

  /** Adds an item, given as a Map of names and JSON texts. */
  add(entry, place) {
    if (entry.get("large") === "true") throw new Error("the entry is too large for the browser; use kvstore import");
    if (isLibraryLine(entry)) {
      if (this.#prefix) this.warn("had a function library, which will not be stored because of the key prefix");
      else this.#libraries.add(codeOfLine(entry));
      return;
    }
    if (isAppendLine(entry)) {
      this.#append(entry, place);
      return;
    }
    const missing = ["key", "value"].find((name) => !entry.has(name));
    if (missing) throw new Error(`it has no ${quoted(missing)}`);
    this.#checkMembers(entry);
    const key = checkedKey(entry, this.#prefix);
    checkEncoding(entry);
    checkContentType(entry);
    const { ttl, expiresAt } = this.#expiry(entry);
    const kept = [["key", quoted(key)], ["value", entry.get("value")]];
    for (const name of ["encoding", "content_type", "redis_name"]) if (string(entry, name) !== null) kept.push([name, entry.get(name)]);
    if (ttl) kept.push(["ttl", String(ttl)]);
    const json = object(kept);
    this.#checkRepetition(key, expiresAt ? json + expiresAt : json);
    if (hasPassed(expiresAt)) {
      this.warn("had expired, and will not be stored");
      return;
    }

    // Appends cannot carry a relative TTL from the first request to the last.
    const arrays = entry.get("paged") === "true" && !ttl && fieldArrays(entry.get("value"));
    const hash = arrays && { type: "hash", arrays, redisName: string(entry, "redis_name"), expiresAt, replace: true };
    this.#items.set(key, { key, place, json, expiresAt, hash });
  }

  /** Adds a line with elements of a collection. */
  #append(entry, place) {
    const { json, replaces, hasOnlyExpiredFields } = parseAppendLine(entry);
    const key = checkedKey(entry, this.#prefix);
    const { type, elements } = JSON.parse(json);
    // Zero is what some programs write for a field that does not expire.
    if (type === "hash" && elements.some((field) => Array.isArray(field) && /^0+$/u.test(field[2]))) throw new Error("a field has an invalid expiry time, which must be later than 1970-01-01");
    const { expiresAt } = this.#expiry(entry);
    if (replaces && key !== this.#lastCollection) this.#checkRepetition(key, null);
    this.#seen.set(key, null);
    this.#lastCollection = key;
    if (replaces) this.#items.delete(key);
    // An export deletes a collection before it reads it again.
    if (replaces && !elements.length) this.#seen.delete(key);
    if (hasPassed(expiresAt)) {
      if (!this.#expired.has(key)) this.warn("had expired, and will not be stored");
      this.#expired.add(key);
      // The collection may have expired between two of its lines.
      this.#items.delete(key);
      return;
    }
    if (!this.#items.has(key)) {
      if (!replaces) this.warn('had no "replace" field, and will keep any elements that are already stored');
      this.#items.set(key, { key, place });
    }
    (this.#items.get(key).appends ??= []).push({ place, json, expiresAt, hasOnlyExpiredFields });
  }

  /** Removes the hashes whose fields have all expired. Call this after the last line. */
  dropExpiredHashes() {
    for (const { key, json, appends } of this.#items.values()) {
      if (json || !appends.every((append) => append.hasOnlyExpiredFields)) continue;
      this.#items.delete(key);
      this.warn("had expired, and will not be stored");
    }
  }

  /** Throws if an item has a field whose value would not be stored. */
  #checkMembers(entry) {
    const [unknown] = [...entry].find(([name, json]) => !ITEM_MEMBERS.includes(name) && json !== "null") ?? [];
    if (unknown !== undefined) refuseLoss(string(entry, "key"), `has the unknown field ${quoted(unknown)}; to drop it`, "extra-fields");
  }

  #expiry(entry) {
    const [given, end] = [entry.get("ttl") ?? "null", string(entry, "expires_at")];
    if (given === "null" && end === null) return {};
    if (given !== "null" && end !== null) throw new Error('it has both "ttl" and "expires_at"; specify only one');
    const time = end !== null && readTime(end);
    if (end !== null && !time?.hasZone) throw new Error(`"expires_at" is not a timestamp such as 2026-11-22T21:00:00Z: ${quoted(end)}`);
    if (!time) return { ttl: seconds(given) };
    if (time.time < UNSET_TIMES_END) throw new Error('"expires_at" must be later than 1970-01-01; omit it or leave it empty or null if the value should not expire');
    if (time.time > EXPIRES_AT_MAX) this.warn("had an expiry time after 9999-01-01, and will expire on that day");
    return { expiresAt: time.time > EXPIRES_AT_MAX ? new Date(EXPIRES_AT_MAX).toISOString() : time.text };
  }
}

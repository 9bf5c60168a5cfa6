/** Checks of what callers pass, before anything is sent. */

import { replaceNumber } from "./numbers.js";

export const CALL = ["signal", "timeoutMs", "retries"];

/** An internal option for a call on which a lease depends. Neither a busy pool nor one dead connection may use up its time. */
export const URGENT = Symbol("urgent");
/** An internal option for a write that must not read the current entry afterwards. */
export const NO_READ = Symbol("no read");
/** For any other option, null means the same as omitting it. */
const NULLABLE = ["default", "ttl", "value"];
const NUMERIC = ["timeoutMs", "retries", "waitMs", "delayMs", "backoffMs", "limit"];

export const callOptions = ({ signal, timeoutMs, retries }) => ({ signal, timeoutMs, retries });

/** Refuses unknown options: a write with a misspelt condition would always take effect. Returns the options without the absent ones. */
export function check(options, names) {
  if (Object(options) !== options) {
    const likely = names.find((name) => ["default", { string: "prefix", number: "ttl" }[typeof options]].includes(name));
    const given = typeof options === "string" ? JSON.stringify(options) : String(options);
    throw new TypeError(`options must be an object; got ${given}${likely ? `; did you mean { ${likely}: ${given} }?` : ""}`);
  }
  // The contents of a Map, a URLSearchParams or a signal would be ignored.
  const kind = Object.prototype.toString.call(options);
  if (kind !== "[object Object]" && !Object.keys(options).length) throw new TypeError(`options must be a plain object; got ${kind}`);
  for (const name of Object.keys(options)) {
    if (!names.includes(name)) throw new TypeError(`unknown option ${name}; the valid options are ${names.join(", ")}`);
  }
  checkRevision(options);
  for (const name of ["prefix", "contains", "start", "end", "cursor"]) checkWhole(options[name]);
  const present = { ...options };
  for (const name of names) {
    const value = options[name];
    if (value === null && !NULLABLE.includes(name)) delete present[name];
    else if (value !== undefined) present[name] = NUMERIC.includes(name) ? numberOf(name, value) : value;
  }
  return present;
}

/**
 * Also accepts digits, as they come from a query or an environment variable.
 * @param {string} name
 * @param {unknown} value
 * @returns {number}
 */
function numberOf(name, value) {
  const number = value === "" || typeof value === "object" ? NaN : Number(value);
  if (Number.isNaN(number)) throw new TypeError(`${name} must be a number; got ${typeof value === "string" ? JSON.stringify(value) : value}`);
  return number;
}

/** So would one with the revision of an absent entry. */
export function checkRevision(options) {
  if ("ifRevision" in options && !Number.isInteger(options.ifRevision)) {
    throw new TypeError(`ifRevision must be the revision of an entry; got ${options.ifRevision}`);
  }
}

export function checkKey(key, what = "key") {
  if (typeof key !== "string" || key === "") throw new TypeError(`a ${what} must be a non-empty string; got ${JSON.stringify(key, replaceNumber)}`);
  checkWhole(key);
}

/**
 * Converts a string or an integer to a key suffix.
 * @type {(name: unknown, what?: string) => string}
 */
export function nameOf(name, what) {
  const text = typeof name === "bigint" || Number.isInteger(name) ? `${name}` : name;
  checkKey(text, what);
  return text;
}

/** Refuses a lone surrogate in a string, because UTF-8 cannot represent it. */
export function checkWhole(key) {
  if (key && /\p{Cs}/u.test(key)) throw new TypeError(`${JSON.stringify(key)} contains an unpaired surrogate; split the string between characters, or use toWellFormed()`);
}

export function checkCount(name, count) {
  if (!(Number.isInteger(count) && count > 0)) throw new TypeError(`${name} must be a positive integer; got ${count}`);
}

/** The prefix of the keys of a queue or a limiter, without the final colon. */
export function namespace(prefix, name) {
  checkKey(name, "name");
  if (name.includes(":")) throw new TypeError(`a name must not contain a colon; got ${name}`);
  return `${prefix}${name}`;
}

/**
 * Reads and writes JSON without changing its numbers. An integer that a Number would print with other digits becomes a BigInt. Any other
 * number stays a Number, so that programs can calculate with it. If it was rounded, the object or array that holds it remembers its text.
 */

/** Maps the names of a holder's rounded numbers to their texts. The property is enumerable, so that `{ ...value }` copies it. */
export const SOURCES = Symbol.for("kvstore.sources");

/**
 * Finds the numbers that may not fit: those with 16 or more digits, those with a long exponent, and negative zero. It skips the 16-digit
 * integers that are certain to fit, because every response has a revision. A match inside a string only costs time.
 */
const SUSPECTS = /[:,[]\s*(-?(?:[\d.]{17}|9\d{15}|[\d.]+e[-+]?\d{3})[-+.\de]*|-0[0.]*(?![\d.]))/gi;
const INTEGER = /^-?[1-9]\d*$/;

/** @typedef {{ [name: string]: unknown, [SOURCES]?: Map<string, string> }} Holder */

/**
 * @param {string} text A number is only kept exact inside an object or an array.
 * @returns {any}
 */
export function parseJson(text) {
  // A reviver makes parsing several times slower, so ordinary responses go without one.
  SUSPECTS.lastIndex = 0;
  for (let match; (match = SUSPECTS.exec(text));) {
    if (!fits(match[1])) return JSON.parse(text, reviveNumber);
  }
  return JSON.parse(text);
}

/**
 * A replacer for `JSON.stringify` that writes a BigInt exactly, and a rounded number with the text from which it was read.
 * @this {Holder}
 * @param {string} name
 * @param {unknown} value
 * @returns {unknown}
 */
export function replaceNumber(name, value) {
  // Many programs define `BigInt.prototype.toJSON`, in which case `value` is already a string.
  const given = this[name];
  if (typeof given === "bigint") return rawNumber(`${given}`);

  const source = this[SOURCES]?.get(name);
  return source && Object.is(given, Number(source)) ? rawNumber(source) : value;
}

/**
 * @this {Holder}
 * @param {string} name
 * @param {unknown} value
 * @param {{ source: string }} [context]
 * @returns {unknown}
 */
function reviveNumber(name, value, context) {
  if (typeof value !== "number") return value;
  if (!context && Math.abs(value) > Number.MAX_SAFE_INTEGER) throw unsupported();
  if (!context || fits(context.source)) return value;
  if (INTEGER.test(context.source)) return BigInt(context.source);

  (this[SOURCES] ??= new Map()).set(name, context.source);
  return value;
}

/**
 * Returns whether a Number prints as the same number. `1.50` fits, although it prints as `1.5`.
 * @type {(source: string) => boolean}
 */
function fits(source) {
  const number = Number(source);
  const printed = `${number}`;
  if (printed === source) return true;
  return !INTEGER.test(source) && !Object.is(number, -0) && significantDigits(printed) === significantDigits(source);
}

/** @type {(text: string) => string | undefined} */
const significantDigits = (text) => /[1-9](?:\d*[1-9])?/.exec(text.replace(/\.|e.*/gi, ""))?.[0];

/** @type {(text: string) => unknown} */
function rawNumber(text) {
  const rawJson = Reflect.get(JSON, "rawJSON");
  if (!rawJson) throw unsupported();
  return rawJson(text);
}

/** @type {() => TypeError} */
const unsupported = () => new TypeError("an integer above 2^53 needs JSON.rawJSON; update the browser or runtime");

// @ts-check
// Parses and formats TTLs. A duration is either read exactly or refused, because a misread TTL deletes data.

/** @typedef {{name: string, short: string, seconds: number, pattern: RegExp}} Unit */

/** @type {Unit[]} */
const UNITS = [
  { name: "day", short: "d", seconds: 86_400, pattern: /^(?:d|days?)$/iu },
  { name: "hour", short: "h", seconds: 3600, pattern: /^(?:h|hrs?|hours?)$/iu },
  { name: "minute", short: "min", seconds: 60, pattern: /^(?:m|mins?|minutes?)$/iu },
  { name: "second", short: "s", seconds: 1, pattern: /^(?:s|secs?|seconds?)$/iu },
];
/** Months and years are not accepted, because their lengths vary. @type {Unit[]} */
const TYPED_UNITS = [{ name: "week", short: "w", seconds: 604_800, pattern: /^(?:w|wks?|weeks?)$/iu }, ...UNITS];

const PART = /(\d+)(?:\.(\d+))?\s*([a-z]+)\s*/giuy;
/** The server's limit for a TTL. */
const DAYS_MAX = 3650;

/**
 * Parses a text such as "90", "1.5 h" or "1 day 12 hours", and throws if it is not a valid TTL. `words` has the units that were typed.
 * @param {string} typed
 * @returns {{seconds: number, words: string}}
 */
export function parseTtl(typed) {
  const text = typed.trim().replace(/^[\d.]+$/u, "$& s");
  const invalid = new Error(`"${typed}" is not a duration. Use seconds, minutes, hours, days or weeks, such as 30 s, 15 min or 1 day 12 h.`);
  const parts = [...text.matchAll(PART)];
  if (!text || parts.map(([part]) => part).join("") !== text) throw invalid;

  let seconds = 0;
  let previousUnit = Infinity;
  const words = [];
  for (const [, whole, fraction = "", name] of parts) {
    const unit = TYPED_UNITS.find(({ pattern }) => pattern.test(name));
    // Many programs read a capital M as months.
    if (!unit || name === "M") throw invalid;

    // Such a text is usually a new TTL that was typed next to the old one.
    if (unit.seconds >= previousUnit) throw new Error(`"${typed}" is not one duration. Use each unit once and the largest first, such as 1 day 12 h.`);
    previousUnit = unit.seconds;

    // Floating-point arithmetic would turn 1.1 hours into 3960.0000000000005 seconds.
    const scaled = BigInt(whole + fraction) * BigInt(unit.seconds);
    const scale = 10n ** BigInt(fraction.length);
    if (scaled % scale) throw new Error(`"${typed}" has a fraction of a second. Use whole seconds.`);

    seconds += Number(scaled / scale);
    words.push(inWords(Number(`${whole}.${fraction}`), unit));
  }

  if (seconds < 1 || seconds > DAYS_MAX * 86_400) throw new Error(`"${typed}" is out of range. Use a TTL from 1 second to ${DAYS_MAX} days.`);
  return { seconds, words: words.join(" ") };
}

/**
 * Returns a text such as "1 day 23 hours", which `parseTtl` accepts. From one hour on, it is rounded to minutes.
 * @param {number} seconds
 * @returns {string}
 */
export function formatTtl(seconds) {
  const precision = seconds < 3600 ? 1 : 60;
  let rest = Math.round(seconds / precision) * precision;

  const words = [];
  for (const unit of UNITS) {
    if (rest >= unit.seconds) words.push(inWords(Math.floor(rest / unit.seconds), unit));
    rest %= unit.seconds;
  }
  return words.join(" ") || "0 seconds";
}

/**
 * Returns a text such as "47 h" or "4.5 d", for a narrow column. It uses the smallest unit that needs at most two digits.
 * @param {number} seconds
 * @returns {string}
 */
export function formatShortTtl(seconds) {
  const unit = UNITS.findLast((each) => seconds / each.seconds < 99.5) ?? UNITS[0];
  const count = seconds / unit.seconds;
  const decimals = count < 10 && unit.seconds > 1 ? 1 : 0;
  return `${Number(count.toFixed(decimals))} ${unit.short}`;
}

/**
 * @param {number} count
 * @param {Unit} unit
 * @returns {string}
 */
const inWords = (count, { name }) => `${count} ${name}${count === 1 ? "" : "s"}`;

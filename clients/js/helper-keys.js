/** Keeps the keys of caches, limiters and queues within the server's limit. The Python client derives the same names. */

const KEY_CHARS_MAX = 255;
/** With the hash, this leaves room for the longest suffix, which is that of a queued job. */
const KEPT_CHARS = 160;
/** These are strings because a bundler cannot translate BigInt literals for an older target. */
const FNV_OFFSET = "0x6c62272e07bb014262b821756295c58d";
const FNV_PRIME = "0x0000000001000000000000000000013b";

/**
 * Returns `stem` if a suffix of this length fits after it, and otherwise its first characters followed by its hash.
 * The hash is 128-bit FNV-1a, because `crypto.subtle` is asynchronous and is missing on pages without TLS.
 * @param {string} stem
 * @param {number} suffixChars
 * @returns {string}
 */
export function fitKey(stem, suffixChars) {
  // The server counts code points, not UTF-16 units.
  const characters = Array.from(stem);
  if (characters.length + suffixChars <= KEY_CHARS_MAX) return stem;
  const prime = BigInt(FNV_PRIME);
  let hash = BigInt(FNV_OFFSET);
  for (const byte of new TextEncoder().encode(stem)) hash = BigInt.asUintN(128, (hash ^ BigInt(byte)) * prime);
  return `${characters.slice(0, KEPT_CHARS).join("")}~${hash.toString(16).padStart(32, "0")}`;
}

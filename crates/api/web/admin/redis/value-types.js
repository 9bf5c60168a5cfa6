// @ts-check
// Names the type of a value. A stored value does not record which protocol wrote it, so each name is true for both HTTP and Redis clients.

import { KINDS } from "../collections/heads.js";

/** @import { Kind } from "../collections/heads.js" */
/** @typedef {{name: string, hint?: string}} TypeLabel */

/** @type {Record<string, string>} */
const STRING_NAMES = { json: "JSON", number: "number", text: "text", picture: "image", bytes: "binary" };

/** The first bytes of the formats in which frameworks store cached values and sessions. */
const SIGNATURES = {
  "Python pickle": ["8002", "8003", "8004", "8005"],
  "Java serialization": ["aced0005"],
  "Ruby Marshal": ["0408"],
  gzip: ["1f8b08"],
};

/**
 * Returns the name of a well-known binary format, judging only by the first bytes of a value that has no specific media type.
 * @param {string | null | undefined} type
 * @param {Uint8Array} bytes
 * @returns {string | undefined}
 */
export function binaryFormat(type, bytes) {
  if (type && type !== "application/octet-stream") return undefined;
  const first = Array.from(bytes.subarray(0, 4), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return Object.entries(SIGNATURES).find(([, signatures]) => signatures.some((signature) => first.startsWith(signature)))?.[0];
}

/**
 * Returns the label for a value. `isHash` is undefined for a JSON document that is too large for a preview.
 * @param {{kind: string, isHash?: boolean}} preview
 * @returns {TypeLabel}
 */
export function typeLabel({ kind, isHash }) {
  // A small Redis hash is stored as a JSON object, but most JSON objects have nothing to do with Redis. So only the hint mentions it.
  if (isHash) return { name: "JSON object", hint: "Redis clients see a JSON object as a hash." };
  const name = STRING_NAMES[kind] ?? KINDS[/** @type {Kind} */ (kind)].name;
  return { name, hint: isHash === false ? "Redis clients see this value as a string." : undefined };
}

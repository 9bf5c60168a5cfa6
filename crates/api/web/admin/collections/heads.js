// @ts-check
// The types of collections, and their heads. A head is the entry under a collection's key. An inline head contains the elements, but a
// paged head only refers to them, so it must never be copied, exported or restored as if it were the value.
// The server does not accept the head of a hash with field TTLs as a value either, so that head counts as paged even if it is inline.

import { counted } from "../words.js";

/** @typedef {"list" | "set" | "zset" | "stream" | "hash"} Kind */
/** @typedef {string | string[]} Element */
/** @typedef {{kind: Kind, length: number, isPaged: boolean, hasFieldTtls: boolean, elements?: Element[], bytes?: number, lastId?: string, groups?: number}} Head */

/** @type {Record<Kind, {name: string, one: string, many: string}>} */
export const KINDS = {
  list: { name: "list", one: "element", many: "elements" },
  set: { name: "set", one: "member", many: "members" },
  zset: { name: "sorted set", one: "member", many: "members" },
  stream: { name: "stream", one: "entry", many: "entries" },
  hash: { name: "hash", one: "field", many: "fields" },
};

/**
 * Returns the kind of collection whose head has this media type, if any.
 * @param {string | null | undefined} type
 * @returns {Kind | undefined}
 */
export const kindOf = (type) => /** @type {Kind[]} */ (Object.keys(KINDS)).find((kind) => type === `application/vnd.kvstore.${kind}+json`);

/**
 * Returns a text such as "3 members".
 * @param {{kind: Kind, length: number}} collection
 * @returns {string}
 */
export const lengthInWords = ({ kind, length }) => counted(length, KINDS[kind].one, KINDS[kind].many);

/**
 * Says why a paged head is not a copy of its collection. The result completes the sentence "The collection ...".
 * @param {Head} head
 * @returns {string}
 */
export const whyPaged = (head) => (head.hasFieldTtls ? "has field TTLs" : "is stored in pages");

/**
 * Parses a value as a head. Returns null if the media type is not that of a collection.
 * @param {string | null | undefined} type
 * @param {string | Uint8Array} value
 * @returns {Head | null}
 */
export function parseHead(type, value) {
  const kind = kindOf(type);
  if (!kind) return null;
  try {
    const { length, elements, bytes, last_id: lastId, groups, reminder } = JSON.parse(typeof value === "string" ? value : new TextDecoder().decode(value));
    if (!Number.isInteger(length)) return null;

    const hasFieldTtls = kind === "hash" && reminder !== undefined;
    const isPaged = hasFieldTtls || !Array.isArray(elements);
    return { kind, length, isPaged, hasFieldTtls, elements: hasFieldTtls ? elements : undefined, bytes, lastId, groups: groups?.[0] };
  } catch {
    // An earlier version accepted any value with these media types.
    return null;
  }
}

/**
 * Describes a collection for the key list, given the size and the first bytes of its head.
 * @param {Kind} kind
 * @param {number} headBytes
 * @param {Uint8Array} beginning
 * @returns {{kind: Kind, length: number, summary?: string}}
 */
export function previewOfHead(kind, headBytes, beginning) {
  const text = new TextDecoder().decode(beginning);
  // Only the text before the elements is searched, because an element can contain anything.
  const [, count] = /^[^[]*"length"\s*:\s*(\d+)/u.exec(text) ?? [];
  // A paged head stores the size of the elements, which says more than the size of the head.
  const [, bytes = headBytes] = /^[^[]*"bytes":(\d+)/u.exec(text) ?? [];
  return { kind, length: Number(bytes), summary: count && lengthInWords({ kind, length: Number(count) }) };
}

// @ts-check
// Finds out whether an export matches a single moment, by comparing its entries with a second read.

import { exportLines } from "../collections/append-lines.js";
import { parseEntry } from "../stored.js";

/** @import { Head } from "../collections/heads.js" */
/** @typedef {{key: string, redisName: string | null, form: string, value: string, revision: string | undefined, expiresAt: string | null, head: Head | null, lines?: string[]}} Entry */

/**
 * Returns text that identifies what a key holds at the time `now`, which is empty if it holds nothing. The server writes
 * a hash again when it deletes expired fields, so a hash is identified by its fields, and any other value by its revision.
 * @param {Entry | undefined} entry
 * @param {number} now
 * @returns {string}
 */
function liveContent(entry, now) {
  if (!entry || (entry.expiresAt && Date.parse(entry.expiresAt) <= now)) return "";

  const fields = fieldsOf(entry);
  if (!fields) return `revision ${entry.revision}`;
  const live = fields.filter(([, , deadline]) => !deadline || Number(deadline) > now).map((field) => JSON.stringify(field));
  return live.length ? `${entry.expiresAt} ${live.toSorted().join()}` : "";
}

/**
 * Returns the name, the value and any deadline of each field, or null if the entry is not a hash.
 * @param {Entry} entry
 * @returns {string[][] | null}
 */
function fieldsOf({ form, value, head, lines }) {
  if (head?.kind === "hash") return lines?.flatMap((line) => JSON.parse(line).append.elements) ?? null;
  if (form !== "document" || !value.trimStart().startsWith("{")) return null;

  const fields = Object.entries(JSON.parse(value));
  return fields.length && fields.every(([, text]) => typeof text === "string") ? fields : null;
}

/**
 * Returns a key that has changed since it was exported, or null. Keys and fields that have expired do not count.
 * @param {Entry[]} exported Each paged collection has its exported `lines`.
 * @param {AsyncIterable<string>} secondRead The same range again, with each entry as JSON text.
 * @returns {Promise<string | null>}
 */
export async function findChangedKey(exported, secondRead) {
  const unseen = new Map(exported.map((entry) => [entry.key, entry]));
  for await (const json of secondRead) {
    /** @type {Entry} */
    const present = parseEntry(json);
    const earlier = unseen.get(present.key);
    unseen.delete(present.key);
    if (earlier?.revision === present.revision) continue;

    const { head } = present;
    if (head?.kind === "hash") present.lines = await exportLines({ ...present, head }, Infinity);
    const now = Date.now();
    if (liveContent(earlier, now) !== liveContent(present, now)) return present.key;
  }

  const now = Date.now();
  return [...unseen.values()].find((entry) => liveContent(entry, now))?.key ?? null;
}

// @ts-check
// Reads a range from one snapshot of the store, which `GET /export/` sends as one line of JSON for each part.

import * as api from "../api.js";
import { fromBase64, text as decoded } from "../bytes.js";
import { elements, isJson, members } from "../json.js";
import { parseEntry } from "../stored.js";

/** @import { ElementsPage } from "../collections/append-lines.js" */
/** @typedef {ReturnType<typeof parseEntry> & {isPagedHash: boolean}} Entry */
/** @typedef {{kind: "entry", entry: Entry} | {kind: "elements", page: ElementsPage} | {kind: "library", code: string}} Part */

const NO_SNAPSHOTS = "This store has no snapshots, so the browser can't export it as it was at one moment. Use kvstore export --allow-changes.";
const NO_FILE = "No file was saved. Try again, or use kvstore export.";
const CUT_OFF = `The server's response ended before the export was complete. ${NO_FILE}`;

/**
 * Yields all data of a range. It throws unless the server confirms that the export is complete.
 * @param {{prefix?: string, start?: string, end?: string}} range
 * @returns {AsyncGenerator<Part>}
 */
export async function* readSnapshot(range) {
  const body = await api.exportBody(range).catch((error) => {
    throw error.status === 501 ? new Error(NO_SNAPSHOTS) : error;
  });

  for await (const line of linesOf(body)) {
    // A proxy may have sent a page of its own.
    if (!line.startsWith('{"kind":')) break;

    /** @type {Map<string, string>} */
    const fields = members(line);
    const kind = parsed(fields, "kind");
    if (kind === "end") return;
    if (kind === "entries") yield* entriesOf(fields);
    else if (kind === "elements") yield { kind, page: pageOf(fields) };
    else if (kind === "libraries") yield* parsed(fields, "libraries").map((/** @type {{code: string}} */ { code }) => ({ kind: "library", code }));
    else throw new Error(`${parsed(fields, "problem")?.detail ?? "The export has a part that this page does not know."} ${NO_FILE}`);
  }
  throw new Error(CUT_OFF);
}

/** @type {(fields: Map<string, string>, name: string) => any} */
const parsed = (fields, name) => JSON.parse(fields.get(name) ?? "null");

/**
 * Yields each complete line. If the caller stops early, the request ends, so that the server releases its snapshot.
 * @param {ReadableStream<BufferSource>} body
 * @returns {AsyncGenerator<string>}
 */
async function* linesOf(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let start = "";
  try {
    for (;;) {
      const { value } = await reader.read().catch((cause) => { throw new Error(CUT_OFF, { cause }); });
      if (value === undefined) return;

      const pieces = value.split("\n");
      pieces[0] = start + pieces[0];
      start = pieces.pop() ?? "";
      yield* pieces;
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/**
 * @param {Map<string, string>} fields
 * @returns {Generator<Part>}
 */
function* entriesOf(fields) {
  const names = new Map(Object.entries(parsed(fields, "redis_names") ?? {}));
  const pagedHashes = new Set(parsed(fields, "paged_hashes"));
  for (const json of elements(fields.get("results"))) {
    const entry = parseEntry(json);
    // A document with line breaks arrives as base64.
    const document = entry.form === "base64" && entry.type === "application/json" && decoded(fromBase64(entry.value));
    const form = document && isJson(document) ? { form: "document", value: document } : {};
    yield { kind: "entry", entry: { ...entry, ...form, redisName: names.get(entry.key) ?? null, isPagedHash: pagedHashes.has(entry.key) } };
  }
}

/**
 * Keeps the elements and the groups as text, because the counters of a group can have 64 bits.
 * @param {Map<string, string>} fields
 * @returns {ElementsPage}
 */
function pageOf(fields) {
  const groups = fields.get("groups");
  // Before the last entry, `last_id` would make the server reject the IDs that follow. The cursor of a page of groups leads only to more groups.
  const hasLaterElements = parsed(fields, "next_cursor") !== null && !groups;
  return {
    key: parsed(fields, "key"),
    redisName: parsed(fields, "redis_name"),
    expiresAt: parsed(fields, "expires_at"),
    type: parsed(fields, "type"),
    isFirst: parsed(fields, "first"),
    lastId: hasLaterElements ? null : parsed(fields, "last_id"),
    elements: elements(fields.get("elements")),
    groups,
  };
}

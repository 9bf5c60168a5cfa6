// @ts-check
// Recognizes the media types of JSON documents. The server validates only `application/json`, so the page validates the others.

import { mistake } from "./json.js";

/** This excludes the types of several documents, such as `application/x-ndjson`, and those of dialects, such as `application/json5`. */
const JSON_TYPE = /^[^/;]+\/(?:[^;]*[+.-])?json(?:-[\d.]+)?\s*(?:;|$)/iu;

/** @type {(type: string | null | undefined) => boolean} */
export const isJsonType = (type) => JSON_TYPE.test(type ?? "");

/**
 * Throws if the server would store a value as JSON although it is not.
 * @param {string | Blob | Uint8Array<ArrayBuffer>} value
 * @param {string | null | undefined} type
 * @returns {Promise<void>}
 */
export async function rejectInvalidJson(value, type) {
  if (!isJsonType(type) || type === "application/json") return;

  const wrong = mistake(await new Blob([value]).text());
  if (wrong) throw new Error(`Nothing was saved, because ${type} requires valid JSON. Line ${wrong.line}, column ${wrong.column}: ${wrong.message}.`);
}

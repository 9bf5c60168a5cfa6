// @ts-check
// Libraries of Redis functions as NDJSON lines, in the format of `crates/transfer/src/library_line.rs`.

import * as api from "../api.js";

const FIELD = "function_library";

/** @type {(line: Map<string, string>) => boolean} */
export const isLibraryLine = (line) => line.size === 1 && Boolean(line.get(FIELD)?.startsWith('"'));

/** @type {(line: Map<string, string>) => string} */
export const codeOfLine = (line) => JSON.parse(line.get(FIELD) ?? '""');

/** @type {(code: string) => string} */
export const libraryLine = (code) => JSON.stringify({ [FIELD]: code });

/**
 * Adds all libraries or none, and replaces those with the same names.
 * @param {string[]} codes
 * @returns {Promise<void>}
 */
export async function storeLibraries(codes) {
  const [{ error }] = await api.redisPipeline([["FUNCTION", "IMPORT", ...codes]]);
  if (error) throw new api.Refused(400, { detail: error.replace(/\.?$/u, ".") });
}

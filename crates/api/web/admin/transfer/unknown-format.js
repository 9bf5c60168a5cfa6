// @ts-check
// Explains why a file that is neither JSON nor CSV with a header cannot be imported, by the rules of `crates/transfer/src/import/detect/text.rs`.

const SECTION = /^\s*\[\[?[A-Za-z][\w./ "-]*\]/u;

/**
 * Returns whether a file starts with a name in brackets, such as the TOML section `[server]`, and is therefore not a JSON array.
 * @param {string} text
 */
export const startsWithSection = (text) => SECTION.test(text);

export const UNKNOWN_FORMAT = "The file has an unknown format, because it is not JSON and has no CSV header in its first 100 lines. Convert it, or remove the lines above its header.";

export const UTF_16_PART = "it has NUL bytes or a byte order mark of UTF-16, so text in UTF-16 was probably appended to a file in UTF-8; convert that part to UTF-8";

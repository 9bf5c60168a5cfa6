// @ts-check
// Explains why a file that is neither JSON nor CSV with a header cannot be imported, by the rules of `crates/transfer/src/import/detect/text.rs`.

const SECTION = /^\s*\[\[?[A-Za-z][\w./ "-]*\]/u;

/**
 * Returns whether a file starts with a name in brackets, such as the TOML section `[server]`, and is therefore not a JSON array.
 * @param {string} text
 */
export const startsWithSection = (text) => SECTION.test(text);

/**
 * Returns the message for a file of an unknown format.
 * @param {string | undefined} resembled
 */
export const unknownFormat = (resembled) =>
  `The file has an unknown format${resembled ? ` and looks like ${resembled}` : ""}. Convert it to JSON or to CSV with a header, or choose its CSV delimiter.`;

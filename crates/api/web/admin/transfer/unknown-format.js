// @ts-check
// Explains why a file that is neither JSON nor CSV with a header cannot be imported, by the rules of `crates/transfer/src/import/unknown_format.rs`.

const LINES_MAX = 10;
const CHARS_MAX = 1 << 20;
const SECTION = /^\s*\[\[?[A-Za-z][\w./ "-]*\]/u;

/** @type {[string, (line: string) => boolean][]} */
const SYNTAXES = [
  ["a .env, TOML or INI file", (line) => SECTION.test(line) || /^(?:export )?[\w./-]+\s*=/u.test(line)],
  ["YAML", (line) => /^(?:---$|- |[\w./-]+:(?: |$))/u.test(line)],
  ["XML or HTML", (line) => line.startsWith("<")],
];

/**
 * Returns whether a file starts with a name in brackets, such as the TOML section `[server]`, and is therefore not a JSON array.
 * @param {string} text
 */
export const startsWithSection = (text) => SECTION.test(text);

/**
 * Names the syntax of the first line and of most lines after it, if it is that of a settings file or of markup.
 * @param {string} text
 * @returns {string | undefined}
 */
export function resembledFormat(text) {
  const lines = text.slice(0, CHARS_MAX).split("\n").map((line) => line.trim()).filter((line) => line && !line.startsWith("#")).slice(0, LINES_MAX);
  return SYNTAXES.find(([, hasSyntax]) => hasSyntax(lines[0] ?? "") && 2 * lines.filter(hasSyntax).length > lines.length)?.[0];
}

/**
 * Returns the message for a file of an unknown format.
 * @param {string | undefined} resembled
 */
export const unknownFormat = (resembled) =>
  `The file has an unknown format${resembled ? ` and looks like ${resembled}` : ""}. Convert it to JSON or to CSV with a header, or choose its CSV delimiter.`;

// @ts-check
// Finds the rows that mean one thing if a spreadsheet wrote them and another if a database did, by the rules of
// `crates/transfer/src/import/table/syntax_check.rs`. Only `kvstore import` reads the syntax of a database.

/** @typedef {{names: string[], delimiter: string, start: number, end: number}} Header */
/** @typedef {{delimiter: string, columns: number, hasCr: boolean}} Table */

const FORMATS = "--format csv for a spreadsheet, --format postgres for COPY, --format mysql for mysql --batch and INTO OUTFILE, or --format tsv for text without quotes or escapes, as from sqlite3 -tabs and psql -A";

/**
 * Returns a function that throws if the text of a row is ambiguous.
 * @param {string} text The whole file.
 * @param {Header} header
 * @returns {(row: string) => void}
 */
export function syntaxCheck(text, { names, delimiter, start, end }) {
  const headerRow = text.slice(start, end);
  const isKvstoreExport = names.some((name) => /^(?:kv:)?guard$/iu.test(name));
  const mayBeFromDatabase = "\t|".includes(delimiter) && !isKvstoreExport && !headerRow.includes('"');
  const table = { delimiter, columns: names.length, hasCr: headerRow.includes("\r") };

  return (row) => {
    const cause = mayBeFromDatabase && ambiguity(row, table);
    if (!cause) return;
    throw new Error(`it has ${cause}, which programs use differently; use kvstore import with ${FORMATS}`);
  };
}

/**
 * @param {string} row
 * @param {Table} table
 * @returns {string | false}
 */
function ambiguity(row, table) {
  const hasStrayCr = /\r\n?$/u.test(row.slice(-2)) && !table.hasCr;
  if (!hasStrayCr && !/["\\]|NULL/u.test(row)) return false;

  // For a database, the row would continue after a backslash or a stray CR.
  const text = row.replace(/(?:\r\n?|\n)$/u, "");
  const hasEscapedEnd = text.replaceAll("\\\\", "").endsWith("\\");
  const cells = databaseCells(hasEscapedEnd ? text.slice(0, -1) : text, table, hasEscapedEnd || hasStrayCr);
  if (!cells) return false;

  if (cells.length > table.columns) return "a quote that is only closed in a later row";
  if (cells.some((cell) => needsItsQuotes(cell, table))) return false;
  if (cells.some((cell) => cell.trimStart().startsWith('"'))) return "a cell that starts with a quote";
  if (text.includes("\\")) return "a backslash";
  if (cells.includes("NULL")) return "the cell NULL";
  return hasStrayCr && "a carriage return";
}

/**
 * Returns the cells of all rows that a database means by this text, or null if no database can have written it. Each escape
 * is replaced with a placeholder.
 * @param {string} text
 * @param {Table} table
 * @param {boolean} isUnfinished
 * @returns {string[] | null}
 */
function databaseCells(text, { delimiter, columns }, isUnfinished) {
  const masked = text.replaceAll(/\\(.)/gsu, (escape, sign) => (`0bfnrtv\n\\${delimiter}`.includes(sign) ? "_" : escape));
  const rows = masked.split("\n").map((row) => row.split(delimiter));

  const fits = rows.every((row, index) => row.length === columns || (row.length < columns && isUnfinished && index === rows.length - 1));
  const cells = rows.flat();
  return fits && cells.every((cell) => cell === "\\N" || !cell.includes("\\")) ? cells : null;
}

/**
 * Returns whether a cell is quoted as only a spreadsheet would quote it.
 * @param {string} cell
 * @param {Table} table
 */
function needsItsQuotes(cell, { hasCr }) {
  if (cell.length < 2 || !cell.startsWith('"') || !cell.endsWith('"')) return false;
  const inner = cell.slice(1, -1);

  // Excel also quotes a cell that contains the separator of its CSV files.
  const isSpecial = inner.includes('"') || (hasCr && /[,;]/u.test(inner));
  return isSpecial && !inner.replaceAll('""', "").includes('"');
}

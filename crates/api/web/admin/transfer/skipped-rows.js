// @ts-check
// Recognizes and reports the rows of a CSV file that do not contain data, by the rules of `crates/transfer/src/import/table/skipped_rows.rs`.

import { Tally } from "./items.js";
import { attemptRow } from "./table-header.js";

/** @typedef {{names: string[], delimiter: string, isPadded: boolean, row: number, kind: string, key: number, cellsMin: number}} Layout */

/** @param {string[]} cells */
const filled = (cells) => cells.filter((cell) => cell.trim()).length;

/**
 * In concatenated files, a byte order mark can precede a header and hide its first quote.
 * @param {string} cell
 */
const normalize = (cell) => cell.trim().replace(/^"/u, "").replace(/"$/u, "").toLowerCase();

/**
 * Converts cells to column names for a comparison, and drops the empty ones at the end.
 * @param {string[]} cells
 */
function comparable(cells) {
  const names = cells.map(normalize);
  return names.slice(0, names.findLastIndex(Boolean) + 1);
}

export class SkippedRows {
  #layout;
  #names;
  #tally = new Tally();

  /** @param {Layout} layout */
  constructor(layout) {
    this.#layout = layout;
    this.#names = comparable(layout.names);
  }

  /** @returns {string[]} */
  get warnings() {
    return this.#tally.sentences((count, reason) => `Skipped ${count} ${count === "1" ? "row" : "rows"} ${reason}`);
  }

  /**
   * Checks the text above the header, and throws at a row that could be data.
   * @param {string} text
   */
  checkPreamble(text) {
    const { names, kind, row, cellsMin } = this.#layout;
    // A spreadsheet pads a title with empty cells, but the optional columns of an export are usually empty too.
    const filledMin = kind === "rows" ? Math.floor(filled(names) / 2) + 1 : 2;
    for (const [index, line] of text.split(/\r\n?|\n/u, row - 1).entries()) {
      const cells = attemptRow(line, 0, this.#layout)?.cells ?? [line];
      if (cells.length >= cellsMin && filled(cells) >= filledMin && !line.startsWith("# ")) {
        throw new Error(`Row ${index + 1}: it looks like data, but it is above the header in row ${row}; move the header to the top, or remove this row`);
      }
      // Excel's `sep=;` and PowerShell's `#TYPE` contain no user data.
      if (filled(cells) && !/^#TYPE |^"?sep=."?$/u.test(line)) this.#tally.add("above the header", `row ${index + 1}`);
    }
  }

  /**
   * Returns whether a row below the header is to be skipped. Throws at a header with reordered columns.
   * @param {string[]} cells
   * @param {number} row
   * @returns {boolean}
   */
  skips(cells, row) {
    if (!filled(cells)) return true;
    if (row === this.#layout.row + 1 && cells.every((cell) => /^(?::*-{2,}:*)?$/u.test(cell.trim()))) {
      this.#tally.add("underlining the header", `row ${row}`);
      return true;
    }
    if (!this.#names.includes(normalize(cells[this.#layout.key] ?? ""))) return false;
    const names = comparable(cells);
    if (JSON.stringify(names) === JSON.stringify(this.#names)) {
      this.#tally.add("repeating the header", `row ${row}`);
      return true;
    }
    if (JSON.stringify(names.toSorted()) === JSON.stringify(this.#names.toSorted())) {
      throw new Error("it repeats the header with the columns in a different order; import each table from its own file");
    }
    return false;
  }
}

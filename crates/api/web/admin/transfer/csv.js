// CSV as RFC 4180 has it: rows of cells, read and written. It knows nothing of what the cells mean.

const isBlank = (sign, delimiter) => sign !== delimiter && (sign === " " || sign === "\t");

/** The place of the quote that closes a cell. */
function closingQuote(text, from) {
  for (let at = text.indexOf('"', from); at >= 0; at = text.indexOf('"', at + 2)) if (text[at + 1] !== '"') return at;
  throw new Error("a quote is not closed, so the cell extends to the end of the file");
}

/** The row that begins at `from`: its `cells`, the `quotedColumns`, and its `end`, after the line break. With `isPadded`, blanks around cells are dropped. */
export function readRow(text, from, { delimiter, isPadded }) {
  const cells = [];
  const quotedColumns = [];
  let at = from;
  const skipPadding = () => { while (isPadded && isBlank(text[at], delimiter)) at += 1; };
  const isEnd = () => at >= text.length || text[at] === delimiter || text[at] === "\n" || text[at] === "\r";
  for (; ; at += 1) {
    skipPadding();
    const start = at;
    if (text[at] === '"') {
      quotedColumns.push(cells.length);
      at = closingQuote(text, start + 1) + 1;
      cells.push(text.slice(start + 1, at - 1).replaceAll('""', '"'));
      skipPadding();
      if (!isEnd()) throw new Error("text follows a closing quote; enclose the whole cell in quotes, and double each quote inside it");
    } else {
      while (!isEnd()) at += 1;
      let end = at;
      while (isPadded && end > start && isBlank(text[end - 1], delimiter)) end -= 1;
      cells.push(text.slice(start, end));
    }
    if (text[at] !== delimiter) return { cells, quotedColumns, end: at + (text.startsWith("\r\n", at) ? 2 : 1) };
  }
}

export function writeRow(cells, delimiter) {
  const quoted = (cell) => (cell.includes(delimiter) || /["\r\n]/u.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell);
  return `${cells.map(quoted).join(delimiter)}\r\n`;
}

//! Finds the rows of a tab-separated file that mean one thing if a spreadsheet wrote them, and
//! another if [a database](super::database_rows) did. The user must then name the format.

use memchr::memmem::Finder;

use super::{
    database_rows::{MYSQL_NULL, NULL, ends_in_escape, split_unescaped, unescape},
    layout::ColumnLayout,
};

pub(super) struct SyntaxCheck {
    delimiter: u8,
    columns: usize,
    /// Whether the header ends with CR, as Excel writes it.
    has_cr: bool,
    null: Finder<'static>,
}

impl SyntaxCheck {
    /// Returns `None` if the header shows that no database wrote the file.
    pub(super) fn new(layout: &ColumnLayout<'_>, header_row: &[u8]) -> Option<Self> {
        let is_kvstore_export = layout.reserved.guard.is_some();
        if is_kvstore_export || header_row.contains(&b'"') {
            return None;
        }

        Some(Self {
            delimiter: layout.header.delimiter,
            columns: layout.header.names.len(),
            has_cr: header_row.ends_with(b"\r"),
            null: Finder::new(MYSQL_NULL),
        })
    }

    /// Returns an error message if the row is ambiguous. `raw_row` is one row by the rules of CSV.
    pub(super) fn check_row(&self, raw_row: &[u8]) -> Option<String> {
        let cause = self.ambiguity(raw_row)?;
        Some(format!(
            "it has {cause}, which programs use differently; use --format csv for a spreadsheet, \
             --format postgres for COPY, --format mysql for `mysql --batch` and INTO OUTFILE, or \
             --format tsv for text without quotes or escapes, as from `sqlite3 -tabs` and `psql -A`"
        ))
    }

    fn ambiguity(&self, raw_row: &[u8]) -> Option<&'static str> {
        let has_stray_cr = raw_row.ends_with(b"\r") && !self.has_cr;
        let text = raw_row.strip_suffix(b"\n").or(raw_row.strip_suffix(b"\r")).unwrap_or(raw_row);

        // Most rows have nothing that could be ambiguous.
        let has_quote_or_escape = memchr::memchr2(b'"', b'\\', text).is_some();
        if !has_stray_cr && !has_quote_or_escape && self.null.find(text).is_none() {
            return None;
        }

        // For a database, the row would continue after a backslash or a stray CR.
        let has_escaped_end = ends_in_escape(text);
        let text = if has_escaped_end { text.strip_suffix(b"\\")? } else { text };
        let cells = self.database_cells(text, has_escaped_end || has_stray_cr)?;

        if cells.len() > self.columns {
            Some("a quote that is only closed in a later row, or not at all")
        } else if cells.iter().any(|cell| self.needs_its_quotes(cell)) {
            None
        } else if cells.iter().any(|cell| cell.trim_ascii_start().starts_with(b"\"")) {
            Some("a cell that starts with a quote")
        } else if has_escaped_end || text.contains(&b'\\') {
            Some("a backslash")
        } else if cells.contains(&MYSQL_NULL) {
            Some("the cell NULL")
        } else {
            has_stray_cr.then_some("a carriage return")
        }
    }

    /// Returns the cells of all rows that a database means by this text, or `None` if no database
    /// can have written it.
    fn database_cells<'a>(&self, text: &'a [u8], is_unfinished: bool) -> Option<Vec<&'a [u8]>> {
        let mut cells = Vec::new();
        let mut rows = split_unescaped(text, b'\n').peekable();

        while let Some(row) = rows.next() {
            let count = split_unescaped(row, self.delimiter).count();
            let may_be_short = is_unfinished && rows.peek().is_none();
            if count > self.columns || (count < self.columns && !may_be_short) {
                return None;
            }

            // Two rows are enough for the caller, and a quote can span millions of them.
            if cells.len() <= self.columns {
                cells.extend(split_unescaped(row, self.delimiter));
            }
        }

        let is_valid = |cell: &&[u8]| *cell == NULL || unescape(cell, self.delimiter).is_ok();
        cells.iter().all(is_valid).then_some(cells)
    }

    /// Returns whether a cell is quoted as only a spreadsheet would quote it.
    fn needs_its_quotes(&self, cell: &[u8]) -> bool {
        let [b'"', inner @ .., b'"'] = cell else { return false };
        let inner = String::from_utf8_lossy(inner);

        let has_single_quote = inner.replace("\"\"", "").contains('"');
        // Excel also quotes a cell that contains the separator of its CSV files.
        let is_special = inner.contains('"') || (self.has_cr && inner.contains([',', ';']));
        is_special && !has_single_quote
    }
}

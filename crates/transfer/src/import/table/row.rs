//! Provides access to the cells of a CSV row. It follows the row's [hints](crate::table) to remove
//! the escapes that an export added.

use super::header::{CsvHeader, CsvKind};
use crate::table::{
    csv_escape::{strip_inner_escapes, strip_leading_escape, unescape},
    utf16_length,
};

pub(super) struct CsvRow<'a> {
    pub(super) header: &'a CsvHeader,
    cells: &'a [String],
    /// The columns in which a database has written a null. Their cells are empty.
    nulls: &'a [usize],
    /// The content of the `guard` column: space-separated hints, optionally followed by a JSON
    /// object with per-field hints.
    guard: String,
}

impl<'a> CsvRow<'a> {
    pub(super) fn new(
        header: &'a CsvHeader,
        cells: &'a [String],
        nulls: &'a [usize],
        guard: Option<usize>,
    ) -> Self {
        let guard_cell = guard.and_then(|at| cells.get(at));
        let guard = guard_cell.map(|cell| strip_inner_escapes(cell)).unwrap_or_default();
        Self { header, cells, nulls, guard }
    }

    pub(super) const fn cells(&self) -> &'a [String] {
        self.cells
    }

    pub(super) fn is_null(&self, column: Option<usize>) -> bool {
        column.is_some_and(|at| self.nulls.contains(&at))
    }

    /// Returns the raw content of a cell, or an empty string if the cell does not exist.
    pub(super) fn cell(&self, column: Option<usize>) -> &'a str {
        column.and_then(|at| self.cells.get(at)).map_or("", String::as_str)
    }

    /// Returns the unescaped content of a cell. `name` is the name that the `guard` column uses for
    /// the cell.
    pub(super) fn text(&self, name: &str, column: Option<usize>) -> Result<String, String> {
        let text = self.unescape_cell(name, self.cell(column));
        let Some(exported) = self.hint(&format!("{name}-length")) else { return Ok(text) };

        let length = utf16_length(&text);
        if exported.parse() != Ok(length) {
            let reason = format!(
                "the cell was exported with {exported} characters but now has {length}, so a \
                 spreadsheet may have truncated it; if the change is intended, remove \
                 {name}-length from the last column"
            );
            return Err(self.header.cell_error(column.unwrap_or_default(), &reason));
        }

        Ok(text)
    }

    /// Looks up a hint in the `guard` column. Returns the part after its colon, which is empty if
    /// the hint has no value.
    pub(super) fn hint(&self, name: &str) -> Option<&str> {
        let hints = self.guard.split('{').next().unwrap_or_default().split_whitespace();
        hints
            .map(|hint| hint.split_once(':').unwrap_or((hint, "")))
            .find(|(hint, _)| *hint == name)
            .map(|(_, rest)| rest)
    }

    /// Returns the JSON object with per-field hints, if there is one.
    pub(super) fn field_hints(&self) -> Option<&str> {
        self.guard.get(self.guard.find('{')?..)
    }

    /// Removes the escapes from a cell. Unless the file comes from `export --columns`, this removes
    /// only the escapes for which the `guard` column has a hint.
    fn unescape_cell(&self, name: &str, cell: &str) -> String {
        if self.header.kind == CsvKind::Columns {
            return unescape(cell);
        }

        let has_leading_escape = self.hint(name) == Some("");
        let has_inner_escapes = self.hint(&format!("{name}-inner")).is_some();

        let cell = if has_leading_escape { strip_leading_escape(cell) } else { cell };
        if has_inner_escapes { strip_inner_escapes(cell) } else { cell.to_owned() }
    }
}

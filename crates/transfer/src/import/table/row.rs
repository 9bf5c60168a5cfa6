//! `CsvRow`: the cells of a row by their columns, without the guards that an export put in.

use super::header::{CsvHeader, CsvKind};
use crate::table::{
    csv_escape::{strip_inner_escapes, strip_leading_escape, unescape},
    length,
};

pub(super) struct CsvRow<'a> {
    pub(super) header: &'a CsvHeader,
    cells: &'a [String],
    /// The cell of the column `guard`: words, and perhaps an object of notes.
    guard: String,
}

impl<'a> CsvRow<'a> {
    pub(super) fn new(header: &'a CsvHeader, cells: &'a [String], guard: Option<usize>) -> Self {
        Self {
            header,
            cells,
            guard: guard
                .and_then(|at| cells.get(at))
                .map(|cell| strip_inner_escapes(cell))
                .unwrap_or_default(),
        }
    }

    /// A cell as it is written; empty where there is none.
    pub(super) fn cell(&self, column: Option<usize>) -> &'a str {
        column.and_then(|at| self.cells.get(at)).map_or("", String::as_str)
    }

    /// The text of the cell that guards know by this name.
    pub(super) fn text(&self, name: &str, column: Option<usize>) -> Result<String, String> {
        let cell = self.cell(column);
        let text = if self.header.kind == CsvKind::Columns {
            unescape(cell)
        } else {
            let cell = if self.hint(name) == Some("") { strip_leading_escape(cell) } else { cell };
            if self.hint(&format!("{name}-inner")).is_some() {
                strip_inner_escapes(cell)
            } else {
                cell.to_owned()
            }
        };
        match self.hint(&format!("{name}-length")).filter(|exported| exported.parse() != Ok(length(&text))) {
            Some(exported) => Err(self.header.cell_error(
                column.unwrap_or_default(),
                &format!(
                    "it had {exported} characters and has {}, as if a spreadsheet had cut it; if that is meant, remove {name}-length from the last column",
                    length(&text)
                ),
            )),
            None => Ok(text),
        }
    }

    /// What follows a word of the guard after its colon, if the word is there.
    pub(super) fn hint(&self, name: &str) -> Option<&str> {
        let hints = self.guard.split('{').next().unwrap_or_default().split_whitespace();
        hints
            .map(|hint| hint.split_once(':').unwrap_or((hint, "")))
            .find(|(hint, _)| *hint == name)
            .map(|(_, rest)| rest)
    }

    /// The object of notes, if there is one.
    pub(super) fn field_hints(&self) -> Option<&str> {
        self.guard.get(self.guard.find('{')?..)
    }
}

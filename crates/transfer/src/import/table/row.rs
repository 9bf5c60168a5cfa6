//! `Row`: the cells of a row by their columns, without the guards that an export put in.

use super::header::{Header, TableKind};
use crate::table::{
    guard::{unguarded, without_first, without_inner},
    length,
};

pub(super) struct Row<'a> {
    pub(super) header: &'a Header,
    cells: &'a [String],
    /// The cell of the column `guard`: words, and perhaps an object of notes.
    guard: String,
}

impl<'a> Row<'a> {
    pub(super) fn new(header: &'a Header, cells: &'a [String], guard: Option<usize>) -> Self {
        Self {
            header,
            cells,
            guard: guard
                .and_then(|at| cells.get(at))
                .map(|cell| without_inner(cell))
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
        let text = if self.header.kind == TableKind::Columns {
            unguarded(cell)
        } else {
            let cell = if self.word(name) == Some("") { without_first(cell) } else { cell };
            if self.word(&format!("{name}-inner")).is_some() {
                without_inner(cell)
            } else {
                cell.to_owned()
            }
        };
        match self.word(&format!("{name}-length")).filter(|exported| exported.parse() != Ok(length(&text))) {
            Some(exported) => Err(self.header.fault(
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
    pub(super) fn word(&self, name: &str) -> Option<&str> {
        let words = self.guard.split('{').next().unwrap_or_default().split_whitespace();
        words
            .map(|word| word.split_once(':').unwrap_or((word, "")))
            .find(|(word, _)| *word == name)
            .map(|(_, rest)| rest)
    }

    /// The object of notes, if there is one.
    pub(super) fn notes(&self) -> Option<&str> {
        self.guard.get(self.guard.find('{')?..)
    }
}

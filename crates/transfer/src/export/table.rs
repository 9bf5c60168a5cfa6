//! Entries as rows of CSV: the value in one cell, or each member of a document in a column of its own.
//!
//! The last column says what an import needs to undo guards and a spreadsheet's respelling of numbers (`transfer/table/`).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use csv::{QuoteStyle, Terminator, WriterBuilder};

use super::{
    columns::Columns,
    line::{Content, Line},
};
use crate::{
    json::{self, Members},
    limits::SPREADSHEET_CELL_UNITS_MAX,
    table::{
        RESERVED,
        guard::GuardedCell,
        length, member,
        number::{Decimal, is_amount, is_number, is_plain},
    },
};

/// The columns after the key and the members.
const LAST_COLUMNS: [&str; 5] = ["value", "encoding", "content_type", "expires_at", "guard"];

/// How rows are written.
pub(super) struct Table {
    pub(super) delimiter: u8,
    pub(super) decimal: Decimal,
    /// Whether it begins with a byte order mark.
    pub(super) has_mark: bool,
    pub(super) columns: Option<Columns>,
}

impl Table {
    /// Appends the header.
    pub(super) fn write_header(&self, out: &mut Vec<u8>) {
        if self.has_mark {
            out.extend_from_slice("\u{feff}".as_bytes());
        }
        let mut cells = vec!["key".to_owned()];
        cells.extend(self.members().iter().map(|name| {
            let lower = name.to_lowercase();
            if lower == "key" || lower.starts_with(RESERVED) {
                GuardedCell::of_literal(name)
            } else {
                GuardedCell::of_text(name)
            }
            .text
        }));
        let prefix = if self.columns.is_some() { RESERVED } else { "" };
        cells.extend(LAST_COLUMNS.map(|name| format!("{prefix}{name}")));
        self.write(&cells, out);
    }

    /// Turns a line of JSON, as an export writes it, into a row.
    pub(super) fn write_row(&self, line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        let Line { key, content, content_type, expires_at } = Line::parse(line)?;
        let mut guard = GuardColumn { words: Vec::new(), names_guards: self.columns.is_none() };
        let mut cells = vec![guard.key(&key)];
        if let Some((members, notes)) = self.member_cells(&content) {
            cells.extend(members);
            cells.extend([String::new(), String::new(), String::new()]);
            guard.words.extend(notes);
        } else {
            cells.resize(1 + self.members().len(), String::new());
            let content = survivable(content);
            cells.push(guard.value(&content, self.decimal));
            cells.push(if matches!(content, Content::Base64(_)) {
                "base64".to_owned()
            } else {
                String::new()
            });
            cells.push(
                guard.cell("content_type", GuardedCell::of_text(&content_type.unwrap_or_default())),
            );
        }
        cells.push(expires_at.unwrap_or_default());
        cells.push(GuardedCell::of_json(&guard.words.join(" ")).text);
        self.write(&cells, out);
        Ok(())
    }

    fn members(&self) -> &[String] {
        self.columns.as_ref().map_or(&[], Columns::names)
    }

    /// The cells of a document's members, and its notes; `None` where they would not give the document again.
    fn member_cells(&self, content: &Content) -> Option<(Vec<String>, Option<String>)> {
        let (Some(columns), Content::Document(document)) = (&self.columns, content) else {
            return None;
        };
        let Members(members) = Members::of(document).filter(|members| !members.0.is_empty())?;
        let mut cells = vec![None; columns.names().len()];
        let mut notes = Vec::new();
        for (name, member) in &members {
            let cell = member::write(member.get(), self.decimal)
                .filter(|cell| !is_too_long(&cell.text))?;
            if cell.needs_note {
                notes.push((name.as_str(), member.get()));
            }
            if cells.get_mut(columns.position(name)?)?.replace(cell.text).is_some() {
                return None;
            }
        }
        let notes = (!notes.is_empty()).then(|| json::object(notes));
        (!notes.as_deref().is_some_and(is_too_long))
            .then(|| (cells.into_iter().map(Option::unwrap_or_default).collect(), notes))
    }

    fn write(&self, cells: &[String], out: &mut Vec<u8>) {
        let mut builder = WriterBuilder::new();
        builder
            .buffer_capacity(256)
            .delimiter(self.delimiter)
            .quote_style(QuoteStyle::Necessary)
            .terminator(Terminator::CRLF);
        let mut writer = builder.from_writer(out);
        // Writing to a Vec can't fail.
        let _ = writer.write_record(cells);
        let _ = writer.flush();
    }
}

/// The words of a row's last cell.
struct GuardColumn {
    words: Vec<String>,
    /// With a column for each member, every apostrophe in a guard's place is one, and none is named.
    names_guards: bool,
}

impl GuardColumn {
    fn key(&mut self, key: &str) -> String {
        if is_number(key) && is_plain(key) && !key.contains(['-', '.']) {
            return key.to_owned();
        }
        let cell = self.cell(
            "key",
            if key.trim() == key {
                GuardedCell::of_text(key)
            } else {
                GuardedCell::of_literal(key)
            },
        );
        self.words.extend(key.contains('\r').then(|| format!("key-length:{}", length(key))));
        cell
    }

    fn value(&mut self, content: &Content, decimal: Decimal) -> String {
        let (text, cell) = match content {
            Content::Document(document) if is_number(document.trim_ascii()) => {
                let number = document.trim_ascii();
                self.words.extend((!is_plain(number)).then(|| format!("value:{number}")));
                return decimal.write(number);
            }
            Content::Text(text) if is_amount(text) => {
                let cell = decimal.write(text);
                self.words
                    .extend((!is_plain(text) || cell != *text).then(|| format!("value:{text}")));
                return cell;
            }
            Content::Document(document) => (document, GuardedCell::of_json(document)),
            Content::Text(text) | Content::Base64(text) => (text, GuardedCell::of_text(text)),
        };
        let cell = self.cell("value", cell);
        self.words.extend(is_too_long(&cell).then(|| format!("value-length:{}", length(text))));
        cell
    }

    fn cell(&mut self, name: &str, cell: GuardedCell) -> String {
        self.words.extend((self.names_guards && cell.has_first).then(|| name.to_owned()));
        self.words.extend((self.names_guards && cell.has_inner).then(|| format!("{name}-inner")));
        cell.text
    }
}

/// Spreadsheets drop CR and NUL.
fn survivable(content: Content) -> Content {
    match content {
        Content::Document(text) | Content::Text(text) if text.contains(['\r', '\0']) => {
            Content::Base64(STANDARD.encode(text))
        }
        content => content,
    }
}

fn is_too_long(cell: &str) -> bool {
    cell.len() > SPREADSHEET_CELL_UNITS_MAX && length(cell) > SPREADSHEET_CELL_UNITS_MAX
}

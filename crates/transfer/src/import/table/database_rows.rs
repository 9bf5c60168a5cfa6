//! Reads the tab-separated exports of PostgreSQL (`COPY`) and MySQL (`mysql --batch` and
//! `INTO OUTFILE`). Quotes are ordinary characters in them, and a backslash escapes the rest:
//!
//! - PostgreSQL writes `\\`, `\b`, `\f`, `\n`, `\r`, `\t` and `\v`, and `\N` for a null.
//! - `mysql --batch` writes `\\`, `\0`, `\n` and `\t`, and the word `NULL` for a null.
//! - `INTO OUTFILE` writes `\\` and `\0`, a backslash before a tab or a line feed, and `\N`.
//!
//! Literal tab-separated text, as from `sqlite3 -tabs`, has neither escapes nor nulls.

use std::io::{self, BufRead, Read};

use anyhow::Context;
use kvstore_client::Lines;

use super::{
    header::TableSyntax,
    items::{KeySpaces, RowItem},
    layout::ColumnLayout,
    parse_item,
    records::read_error,
    row_checks::is_psql_footer,
};
use crate::{
    import::{
        batcher::Batcher,
        input::NOT_UTF_8,
        loss::DataLoss,
        record::{ParsedLine, SourceRecord},
    },
    limits::IMPORT_LINE_BYTES_MAX,
};

pub(super) const NULL: &[u8] = br"\N";
pub(super) const MYSQL_NULL: &[u8] = b"NULL";

const INVALID_ESCAPE: &str = "a backslash does not start an escape that the database writes; if \
    the file has no escapes, use --format tsv, and if it is from a spreadsheet, --format csv";

/// Passes every row below the header to the batcher.
pub(super) fn read(
    reader: &mut dyn BufRead,
    layout: &ColumnLayout<'_>,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let syntax = layout.header.syntax;
    let mut line = Vec::new();
    let mut json = Vec::new();

    // MySQL does not escape CR, so CR only belongs to the line break if the header has it too.
    read_line(reader, syntax, &mut line).with_context(|| read_error(1))?;
    let line_break: &[u8] = if line.ends_with(b"\r\n") { b"\r\n" } else { b"\n" };
    batcher.continue_at_row(layout.header.first_data_row());

    loop {
        if let Err(error) = read_line(reader, syntax, &mut line) {
            // The rows before the error are valid, so store them.
            batcher.flush()?;
            return Err(error).context(read_error(batcher.next_line()));
        }
        if line.is_empty() {
            return Ok(());
        }

        let row = line.strip_suffix(line_break).or(line.strip_suffix(b"\n")).unwrap_or(&line);
        let parsed = if row.is_empty() {
            ParsedLine::Blank
        } else if syntax == TableSyntax::Literal
            && str::from_utf8(row).is_ok_and(is_psql_footer)
            && reader.fill_buf().is_ok_and(<[u8]>::is_empty)
        {
            batcher.note(format!("skipped the footer of psql in row {}", batcher.next_line()))?;
            ParsedLine::Blank
        } else {
            match convert_row(row, layout) {
                Ok(item) => parse_item(item, parse_mode(), &mut json, batcher),
                Err(reason) => ParsedLine::Invalid(reason),
            }
        };
        batcher.push(SourceRecord::from_entry(parsed))?;
    }
}

/// Splits text at each separator that no backslash escapes.
pub(super) fn split_unescaped(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    split_cells(text, separator, TableSyntax::Postgres)
}

pub(super) fn split_cells(
    row: &[u8],
    delimiter: u8,
    syntax: TableSyntax,
) -> impl Iterator<Item = &[u8]> {
    let has_escapes = syntax != TableSyntax::Literal;
    let mut is_escaped = false;
    row.split(move |byte| {
        let splits = *byte == delimiter && !is_escaped;
        is_escaped = has_escapes && *byte == b'\\' && !is_escaped;
        splits
    })
}

/// Returns the text of a cell that is not null.
pub(super) fn cell_text(
    cell: &[u8],
    delimiter: u8,
    syntax: TableSyntax,
) -> Result<String, &'static str> {
    if syntax == TableSyntax::Literal {
        return String::from_utf8(cell.to_vec()).map_err(|_| NOT_UTF_8);
    }
    unescape(cell, delimiter)
}

/// Returns whether the last backslash of `text` escapes the byte that follows it.
pub(super) fn ends_in_escape(text: &[u8]) -> bool {
    text.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

/// Replaces the escapes in a cell.
pub(super) fn unescape(cell: &[u8], delimiter: u8) -> Result<String, &'static str> {
    let mut text = Vec::with_capacity(cell.len());
    let mut bytes = cell.iter().copied();

    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            text.push(byte);
            continue;
        }
        text.push(match bytes.next() {
            Some(b'0') => 0,
            Some(b'b') => 0x08,
            Some(b'f') => 0x0c,
            Some(b'n' | b'\n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'v') => 0x0b,
            Some(other) if other == b'\\' || other == delimiter => other,
            _ => return Err(INVALID_ESCAPE),
        });
    }
    String::from_utf8(text).map_err(|_| NOT_UTF_8)
}

/// Reads up to the first line feed that is not escaped. `line` is empty at the end of the input.
fn read_line(reader: &mut dyn BufRead, syntax: TableSyntax, line: &mut Vec<u8>) -> io::Result<()> {
    line.clear();
    let mut reader = reader.take(IMPORT_LINE_BYTES_MAX as u64 + 1);

    while reader.read_until(b'\n', line)? > 0 {
        let has_escaped_end = line.strip_suffix(b"\n").is_some_and(ends_in_escape);
        if syntax == TableSyntax::Literal || !has_escaped_end {
            break;
        }
    }

    if line.len() > IMPORT_LINE_BYTES_MAX {
        let message = format!("a row is longer than {IMPORT_LINE_BYTES_MAX} bytes");
        return Err(io::Error::other(message));
    }
    Ok(())
}

fn convert_row(row: &[u8], layout: &ColumnLayout<'_>) -> Result<RowItem, String> {
    let header = layout.header;
    let count = split_cells(row, header.delimiter, header.syntax).count();
    if count != header.names.len() {
        let advice = if header.syntax == TableSyntax::Literal {
            "this format cannot hold a tab or a line break in a cell, so export such data as CSV"
        } else {
            "check that the file is complete"
        };
        return Err(format!(
            "the row has {} but the header has {} columns; {advice}",
            kvstore_text::counted(count as u64, "cell", "cells"),
            header.names.len()
        ));
    }

    let mut cells = Vec::new();
    let mut nulls = Vec::new();
    let mut guess = None;
    for (at, cell) in split_cells(row, header.delimiter, header.syntax).enumerate() {
        let is_word_null = cell == MYSQL_NULL && header.syntax == TableSyntax::Mysql;
        if is_word_null && holds_text(layout, at) {
            guess = Some(DataLoss::AmbiguousNull);
        }

        let is_escaped_null = cell == NULL && header.syntax != TableSyntax::Literal;
        if is_word_null || is_escaped_null {
            nulls.push(at);
            cells.push(String::new());
        } else {
            let text = cell_text(cell, header.delimiter, header.syntax);
            cells.push(text.map_err(|reason| header.cell_error(at, reason))?);
        }
    }
    if nulls.contains(&header.key) {
        return Err(header.cell_error(header.key, "the key is null"));
    }

    let mut item = layout.item(&cells, &nulls, KeySpaces::Keep)?;
    item.losses.extend(guess);
    Ok(item)
}

/// Returns whether the word `NULL` would be valid text in a column.
fn holds_text(layout: &ColumnLayout<'_>, column: usize) -> bool {
    layout.reserved.value == Some(column)
        || layout.fields.iter().any(|field| field.at == column && !field.has_numbers)
}

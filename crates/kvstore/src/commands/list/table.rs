//! Prints entries as a table, which is the default output of `kvstore list` on a terminal.

use std::io::Write;

use comfy_table::{CellAlignment, ColumnConstraint, Row, Table, Width};
use kvstore_client::{Entry, Pages};
use kvstore_text::escape;

use crate::{
    client_args::hints::explain,
    terminal::{
        entry_text::{Audience, describe_collection},
        output, streams,
    },
};

/// The maximum number of characters of a value in table output. A narrow terminal shows fewer.
const TABLE_VALUE_CHARS: usize = 80;
const TABLE_VALUE_CHARS_MIN: u16 = 20;
/// The metadata columns, which are never truncated.
const METADATA_COLUMNS: &[&str] = &["VERSION", "REVISION", "UPDATED"];

/// Prints a table with the given `columns`, followed by the metadata columns. Returns the number of
/// rows.
pub(super) async fn print_table(
    mut pages: Pages,
    limit: usize,
    columns: &[&str],
) -> anyhow::Result<usize> {
    // Read past the limit to find out whether there are more entries.
    let mut rows = Vec::new();
    while rows.len() <= limit {
        let Some(entries) = pages.next_page().await.map_err(explain)? else { break };
        rows.extend(entries.iter().map(row));
    }

    let has_more = rows.len() > limit;
    rows.truncate(limit);
    let shown = rows.len();

    writeln!(streams::stdout(), "{}", build_table(columns, rows).trim_fmt())?;
    if has_more {
        writeln!(
            streams::stderr(),
            "showing only the first {shown} entries; use --limit, --start or a pipe to see more"
        )?;
    }
    Ok(shown)
}

fn build_table(columns: &[&str], rows: Vec<Row>) -> Table {
    let mut table = output::table(&[columns, METADATA_COLUMNS].concat());
    // Disable wrapping at word boundaries, so that values are truncated exactly at the column edge.
    table.set_delimiter('\0').add_rows(rows);

    // Never truncate keys, so that they can be copied. A long key makes the lines wider, and the
    // value column keeps a minimum width.
    table.set_constraints([
        ColumnConstraint::ContentWidth,
        ColumnConstraint::LowerBoundary(Width::Fixed(TABLE_VALUE_CHARS_MIN)),
    ]);

    let metadata_columns = table.column_iter_mut().skip(columns.len());
    for column in metadata_columns {
        column.set_constraint(ColumnConstraint::ContentWidth);
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Formats an entry as a table row that is exactly one line high.
fn row(entry: &Entry) -> Row {
    let mut cells = vec![Audience::Person.key(&entry.key)];
    // With `--keys-only`, entries have no value and the table has no column for it.
    if let Some(description) = describe_collection(entry) {
        cells.push(description);
    } else if let Some(value) = &entry.value {
        cells.push(value_cell(entry, value));
    }
    cells.push(entry.version.to_string());
    cells.push(entry.revision.to_string());
    cells.push(escape(strip_fractional_seconds(&entry.updated_at).as_bytes()));

    let mut row = Row::from(cells);
    row.max_height(1);
    row
}

fn value_cell(entry: &Entry, value: &[u8]) -> String {
    // Escape only the start of a large value, because the rest is truncated anyway.
    let shown_bytes_max = TABLE_VALUE_CHARS * char::MAX.len_utf8();
    let head = value.get(..shown_bytes_max).unwrap_or(value);
    output::shorten(&Audience::Person.value(entry, head), TABLE_VALUE_CHARS)
}

/// Removes the fractional seconds from a timestamp.
fn strip_fractional_seconds(time: &str) -> String {
    match time.split_once('.') {
        Some((seconds, fraction_and_zone)) => {
            let zone = fraction_and_zone.trim_start_matches(|digit: char| digit.is_ascii_digit());
            format!("{seconds}{zone}")
        }
        None => time.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_shown_without_fractional_seconds() {
        for (time, expected) in [
            ("2026-01-02T03:04:05.678901Z", "2026-01-02T03:04:05Z"),
            ("2026-01-02T03:04:05.6+01:00", "2026-01-02T03:04:05+01:00"),
            ("2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z"),
        ] {
            assert_eq!(strip_fractional_seconds(time), expected);
        }
    }
}

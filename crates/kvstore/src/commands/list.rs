//! `kvstore list`: lists a range of keys. The range is fetched page by page, so it can be of any
//! size.

use std::io::{self, BufWriter, Write};

use clap::Args;
use comfy_table::{CellAlignment, ColumnConstraint, Row, Table, Width};
use kvstore_client::{Entry, PageQuery, Pages};
use kvstore_text::{escape, escape_json};
use kvstore_types::limits;

use super::key_args::KeyRangeArgs;
use crate::{
    client_args::server::{ServerArgs, explain},
    exit::Exit,
    terminal::{
        entry_text::{Audience, describe_collection},
        output::{self, OutputFormat},
    },
};

/// The default number of entries in table output, chosen to be readable by a person.
const TABLE_ENTRIES: usize = 100;
/// The maximum number of characters of a value in table output. A narrow terminal shows fewer.
const TABLE_VALUE_CHARS: usize = 80;
const TABLE_VALUE_CHARS_MIN: u16 = 20;
/// The metadata columns, which are never truncated.
const METADATA_COLUMNS: &[&str] = &["VERSION", "REVISION", "UPDATED"];

/// List entries in key order
#[derive(Debug, Args)]
pub(super) struct ListCommand {
    #[command(flatten)]
    range: KeyRangeArgs,

    /// Maximum number of entries [default: 100 in a table, otherwise unlimited]
    #[arg(long, short = 'n', value_name = "N", value_parser = parse_limit)]
    limit: Option<usize>,

    /// List in descending key order
    #[arg(long, short)]
    reverse: bool,

    /// Print keys without their values
    #[arg(long, short)]
    keys_only: bool,

    /// Output format [default: table on a terminal, otherwise plain]
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<OutputFormat>,

    #[command(flatten)]
    server: ServerArgs,
}

/// Parses `--limit`, rejecting 0 as the API does.
fn parse_limit(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(0) | Err(_) => {
            Err("the limit must be an integer of at least 1; omit it to list all entries".into())
        }
        Ok(limit) => Ok(limit),
    }
}

impl ListCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let range = self.range.query()?;
        let default_format =
            if output::stdout_is_terminal() { OutputFormat::Table } else { OutputFormat::Plain };
        let format = self.output.unwrap_or(default_format);
        let is_table = format == OutputFormat::Table;
        let limit = self.limit.unwrap_or(if is_table { TABLE_ENTRIES } else { usize::MAX });

        // For table output, request one extra entry to find out whether there are more.
        let requested = if is_table { limit.saturating_add(1) } else { limit };
        let pages = self.server.client()?.pages(&PageQuery {
            page_entries_max: Some(requested.clamp(1, limits::PAGE_ENTRIES_MAX)),
            reverse: self.reverse,
            keys_only: self.keys_only,
            ..range
        });

        let columns = if self.keys_only { &["KEY"][..] } else { &["KEY", "VALUE"] };
        let audience = Audience::of_stdout();
        let shown = match format {
            OutputFormat::Table => print_table(pages, limit, columns).await?,
            OutputFormat::Plain => {
                print_lines(pages, limit, |out, entry| writeln!(out, "{}", audience.line(entry)))
                    .await?
            }
            OutputFormat::Json => print_lines(pages, limit, json_line).await?,
        };

        if shown == 0 && format != OutputFormat::Json {
            self.range.explain_no_match()?;
        }
        Ok(Exit::Ok)
    }
}

/// Prints one line for each entry, and returns the number of entries.
async fn print_lines(
    mut pages: Pages,
    limit: usize,
    write_line: impl Fn(&mut BufWriter<io::StdoutLock<'static>>, &Entry) -> io::Result<()>,
) -> anyhow::Result<usize> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut shown = 0;
    while shown < limit {
        let Some(mut entries) = pages.next_page().await.map_err(explain)? else { break };
        entries.truncate(limit - shown);

        for entry in &entries {
            write_line(&mut out, entry)?;
        }
        out.flush()?;
        shown += entries.len();
    }
    Ok(shown)
}

fn json_line(out: &mut BufWriter<io::StdoutLock<'static>>, entry: &Entry) -> io::Result<()> {
    let line = serde_json::to_string(entry)?;
    let line = if output::stdout_is_terminal() { escape_json(&line) } else { line };
    out.write_all(line.as_bytes())?;
    out.write_all(b"\n")
}

/// Prints a table with the given `columns`, followed by the metadata columns. Returns the number of
/// rows.
async fn print_table(mut pages: Pages, limit: usize, columns: &[&str]) -> anyhow::Result<usize> {
    // Read past the limit to find out whether there are more entries.
    let mut rows = Vec::new();
    while rows.len() <= limit {
        let Some(entries) = pages.next_page().await.map_err(explain)? else { break };
        rows.extend(entries.iter().map(row));
    }

    let has_more = rows.len() > limit;
    rows.truncate(limit);
    let shown = rows.len();

    writeln!(io::stdout(), "{}", build_table(columns, rows).trim_fmt())?;
    if has_more {
        writeln!(
            io::stderr(),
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
    if let Some(value) = &entry.value {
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
    if let Some(description) = describe_collection(entry) {
        return description;
    }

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

//! Output helpers. Commands print tables on a terminal, plain lines in a pipe, and JSON on request.

use std::io::{self, IsTerminal, Write};

use clap::{Args, ValueEnum};
use comfy_table::{ContentArrangement, LineStyle, Table, TableStyle};
use kvstore_text::escape_json;
pub(crate) use kvstore_text::{counted, entries, shorten};
use serde::Serialize;

use super::{
    escapes::escape_for_terminal,
    streams::{stderr, stdout},
};

/// The minimum table width, because a terminal that does not know its width reports 0.
const TABLE_COLUMNS_MIN: u16 = 80;

/// The output format of `list`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A table in which long values are truncated
    Table,
    /// One line per entry, with the key and value separated by a tab and control characters escaped
    Plain,
    /// One JSON object per entry, in the format that `import` reads
    Json,
}

/// The `--output text|json` option of commands that print a single result.
#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    /// Output format [default: text]
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<ResultFormat>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ResultFormat {
    /// Human-readable text
    Text,
    /// A JSON document
    Json,
}

impl OutputArgs {
    pub(crate) fn is_json(&self) -> bool {
        self.output == Some(ResultFormat::Json)
    }
}

pub(crate) fn stdout_is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Prints a table without wrapping its cells, so that each row is one line.
pub(crate) fn print_rows<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> io::Result<()> {
    let mut table = table(&header);
    table.set_content_arrangement(ContentArrangement::Disabled).add_rows(rows);
    writeln!(stdout(), "{}", table.trim_fmt())
}

/// Creates a table that fits the terminal width and has only one rule, below the header.
pub(crate) fn table(header: &[&str]) -> Table {
    const STYLE: TableStyle =
        TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─'));

    let mut table = Table::new();
    table
        .load_style(STYLE)
        .set_content_arrangement(ContentArrangement::Dynamic)
        .set_header(header.iter().copied());

    if table.width().is_none_or(|columns| columns < TABLE_COLUMNS_MIN) {
        table.set_width(TABLE_COLUMNS_MIN);
    }
    table
}

/// Writes all bytes to stdout and flushes it.
pub(crate) fn print(bytes: &[u8]) -> io::Result<()> {
    let mut out = stdout();
    out.write_all(bytes)?;
    out.flush()
}

/// Prints a human-readable line to stdout. The line is escaped, because it may contain keys.
pub(crate) fn print_message(message: &str) -> io::Result<()> {
    writeln!(stdout(), "{}", escape_for_terminal(message))
}

/// Prints a warning to stderr. The message is escaped, because it may contain keys.
pub(crate) fn warn(message: &str) -> io::Result<()> {
    writeln!(stderr(), "warning: {}", escape_for_terminal(message))
}

/// Prints a pretty-printed JSON document to stdout.
pub(crate) fn print_document(document: &impl Serialize) -> anyhow::Result<()> {
    print_json(serde_json::to_string_pretty(document)?)
}

/// Prints a JSON document to stdout on a single line.
pub(crate) fn print_json_line(document: &impl Serialize) -> anyhow::Result<()> {
    print_json(serde_json::to_string(document)?)
}

fn print_json(text: String) -> anyhow::Result<()> {
    let mut text = if stdout_is_terminal() { escape_json(&text) } else { text };
    text.push('\n');
    Ok(print(text.as_bytes())?)
}

//! `kvstore list`: lists a range of keys. The range is fetched page by page, so it can be of any
//! size.

mod table;

use std::io::{self, BufWriter, Write};

use clap::Args;
use kvstore_client::{Entry, PageQuery, Pages};
use kvstore_text::escape_json;
use kvstore_types::limits;

use self::table::print_table;
use super::key_args::KeyRangeArgs;
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{
        entry_text::Audience,
        output::{self, OutputFormat},
        streams,
    },
};

/// The default number of entries in table output, chosen to be readable by a person.
const TABLE_ENTRIES: usize = 100;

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

impl ListCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let range = self.range.query()?;
        let format = self.format();
        let shown = match format {
            OutputFormat::Table => {
                let limit = self.limit.unwrap_or(TABLE_ENTRIES);
                // Request one extra entry to find out whether there are more.
                let pages = self.pages(range, limit.saturating_add(1))?;
                let columns = if self.keys_only { &["KEY"][..] } else { &["KEY", "VALUE"] };
                print_table(pages, limit, columns).await?
            }
            OutputFormat::Plain => {
                let audience = Audience::of_stdout();
                self.print_lines(range, |entry| Ok(audience.line(entry))).await?
            }
            OutputFormat::Json => self.print_lines(range, json_line).await?,
        };

        if shown == 0 && format != OutputFormat::Json {
            self.range.explain_no_match()?;
        }
        Ok(Exit::Ok)
    }

    fn format(&self) -> OutputFormat {
        let default =
            if output::stdout_is_terminal() { OutputFormat::Table } else { OutputFormat::Plain };
        self.output.unwrap_or(default)
    }

    fn pages(&self, range: PageQuery, entries_needed: usize) -> anyhow::Result<Pages> {
        let query = PageQuery {
            page_entries_max: Some(entries_needed.clamp(1, limits::PAGE_ENTRIES_MAX)),
            reverse: self.reverse,
            keys_only: self.keys_only,
            ..range
        };
        Ok(self.server.client()?.pages(&query))
    }

    /// Prints one line for each entry, and returns the number of entries.
    async fn print_lines(
        &self,
        range: PageQuery,
        format_line: impl Fn(&Entry) -> io::Result<String>,
    ) -> anyhow::Result<usize> {
        let limit = self.limit.unwrap_or(usize::MAX);
        let mut pages = self.pages(range, limit)?;

        let mut out = BufWriter::new(streams::stdout());
        let mut shown = 0;
        while shown < limit {
            let Some(mut entries) = pages.next_page().await.map_err(explain)? else { break };
            entries.truncate(limit - shown);

            for entry in &entries {
                writeln!(out, "{}", format_line(entry)?)?;
            }
            out.flush()?;
            shown += entries.len();

            if streams::is_stdout_closed() {
                break;
            }
        }
        Ok(shown)
    }
}

fn json_line(entry: &Entry) -> io::Result<String> {
    let line = serde_json::to_string(entry)?;
    Ok(if output::stdout_is_terminal() { escape_json(&line) } else { line })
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

//! `kvstore get`: prints the raw value of a key, or its entry as JSON. For a collection, it prints
//! the elements.

use std::{fs::File, io::Write, path::PathBuf};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use kvstore_client::{Client, CollectionSummary};
use kvstore_transfer::{escape_json, escape_lines, write_error_message};
use kvstore_types::{CollectionKind, Key, limits::ELEMENTS_MAX};

use crate::{
    client_args::server::{ServerArgs, explain, parse_key},
    error::FatalError,
    exit::Exit,
    terminal::output,
};

/// Read the value of a key
///
/// For a list, set, sorted set or stream, the command prints each element as a line of JSON. With
/// `--output`, it prints the stored entry instead, which for a large collection has no elements.
#[derive(Debug, Args)]
pub(super) struct GetCommand {
    /// Key to read
    #[arg(value_parser = parse_key)]
    key: Key,

    /// Output format [default: the raw value, with control characters escaped on a terminal]
    #[arg(long, short, value_name = "FORMAT")]
    output: Option<GetOutputFormat>,

    /// Alias for `-o json`, kept for compatibility with existing scripts
    #[arg(long, hide = true, conflicts_with = "output")]
    json: bool,

    /// Write the value to this file
    #[arg(long, short, value_name = "FILE", conflicts_with_all = ["output", "json"])]
    file: Option<PathBuf>,

    #[command(flatten)]
    server: ServerArgs,
}

/// The output format of `get`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum GetOutputFormat {
    /// The unmodified bytes of the value, even on a terminal
    Raw,
    /// The entry and its metadata as JSON
    Json,
}

impl GetCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        if self.json || self.output == Some(GetOutputFormat::Json) {
            let entry = client
                .get(&self.key)
                .await
                .map_err(explain)?
                .ok_or_else(|| key_not_found(&self.key))?;
            output::print_document(&entry)?;
            return Ok(Exit::Ok);
        }
        let entry = client
            .get_raw(&self.key)
            .await
            .map_err(explain)?
            .ok_or_else(|| key_not_found(&self.key))?;
        if self.output.is_none() && self.is_collection(&client, &entry.value).await? {
            self.write_elements(&client).await?;
        } else if let Some(file) = &self.file {
            std::fs::write(file, &entry.value).with_context(|| write_error_message(file))?;
        } else if output::stdout_is_terminal() && self.output.is_none() {
            let mut text = escape_lines(&entry.value);
            if !text.ends_with('\n') {
                text.push('\n');
            }
            output::print(text.as_bytes())?;
        } else {
            output::print(&entry.value)?;
        }
        Ok(Exit::Ok)
    }

    /// Returns whether the key holds a collection. A raw value has no media type, so the entry is
    /// read again if the value could belong to a collection.
    async fn is_collection(&self, client: &Client, value: &[u8]) -> anyhow::Result<bool> {
        let any_collection = CollectionKind::List.media_type();
        if CollectionSummary::of(Some(any_collection.as_str()), value).is_none() {
            return Ok(false);
        }
        let entry = client.get(&self.key).await.map_err(explain)?;
        let entry = entry.ok_or_else(|| key_not_found(&self.key))?;
        Ok(CollectionSummary::of(entry.content_type.as_deref(), value).is_some())
    }

    /// Writes one line for each element of the collection.
    async fn write_elements(&self, client: &Client) -> anyhow::Result<()> {
        let mut file = match &self.file {
            Some(path) => {
                Some((File::create(path).with_context(|| write_error_message(path))?, path))
            }
            None => None,
        };
        let (mut cursor, mut first_page) = (None, None);
        loop {
            let page = client.read_elements(&self.key, cursor.as_deref(), ELEMENTS_MAX).await;
            let page = page.map_err(explain)?.ok_or_else(|| key_not_found(&self.key))?;
            let (kind, revision) = *first_page.get_or_insert((page.kind, page.revision));
            ensure!(
                page.continues(kind, revision),
                "the collection {:?} changed while it was being read, so the output is \
                 incomplete; run the command again",
                self.key
            );
            let lines: String =
                page.elements.iter().flat_map(|element| [element.get(), "\n"]).collect();
            match &mut file {
                Some((file, path)) => {
                    file.write_all(lines.as_bytes()).with_context(|| write_error_message(path))?;
                }
                None if output::stdout_is_terminal() => {
                    output::print(escape_json(&lines).as_bytes())?
                }
                None => output::print(lines.as_bytes())?,
            }
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }
}

/// Returns the error for a key that does not exist.
pub(super) fn key_not_found(key: &Key) -> FatalError {
    FatalError::new(
        Exit::NotFoundOrUnhealthy,
        format!("the key {key:?} does not exist; run `kvstore list` to see the existing keys"),
    )
}

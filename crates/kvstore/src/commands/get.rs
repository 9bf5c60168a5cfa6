//! `kvstore get`: prints the raw value of a key, or its entry as JSON. For a collection, it prints
//! the elements. For several keys, it prints one line for each entry.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use kvstore_client::{Client, CollectionSummary, ElementsResponse};
use kvstore_text::{escape_json, escape_lines};
use kvstore_transfer::write_error_message;
use kvstore_types::{
    CollectionKind, Key,
    limits::{ELEMENTS_MAX, READ_KEYS_MAX},
};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::server::{ServerArgs, explain},
    exit::Exit,
    terminal::{entry_text::Audience, escapes::show_binary, output},
};

/// Read the value of one or more keys
///
/// For a list, set, sorted set or stream, the command prints each element as a line of JSON. If you
/// pass `--output` with any format, it prints a small collection as one value instead. For a
/// collection that has grown past 128 elements or 4 KiB, `--output` prints only the length.
///
/// Several keys are read from one snapshot and printed one per line, as `kvstore list` prints them.
/// If any of them is missing, the command prints the others and exits with 1.
#[derive(Debug, Args)]
pub(super) struct GetCommand {
    /// Keys to read
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,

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
    syntax: KeySyntaxArgs,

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
        let keys = self.syntax.keys(&self.keys)?;
        let client = self.server.client()?;
        match &keys[..] {
            [key] => self.get_one(&client, key).await,
            keys => self.get_many(&client, keys).await,
        }
    }

    fn is_json(&self) -> bool {
        self.json || self.output == Some(GetOutputFormat::Json)
    }

    async fn get_many(&self, client: &Client, keys: &[Key]) -> anyhow::Result<Exit> {
        ensure!(
            self.file.is_none() && self.output != Some(GetOutputFormat::Raw),
            "--file and `-o raw` need exactly one key; use `-o json` to read several values exactly"
        );
        ensure!(
            keys.len() <= READ_KEYS_MAX,
            "{} keys were given, but the limit is {READ_KEYS_MAX}; read them in several commands",
            keys.len()
        );

        let audience = Audience::of_stdout();
        let entries = client.read_many(keys).await.map_err(explain)?;

        let mut missing = Vec::new();
        for (key, entry) in keys.iter().zip(entries) {
            match entry {
                Some(entry) if self.is_json() => output::print_json_line(&entry)?,
                Some(entry) => writeln!(io::stdout(), "{}", audience.line(&entry))?,
                None => missing.push(key),
            }
        }

        self.syntax.ensure_found(&missing)?;
        Ok(Exit::Ok)
    }

    async fn get_one(&self, client: &Client, key: &Key) -> anyhow::Result<Exit> {
        if self.is_json() {
            let entry = client.get(key).await.map_err(explain)?;
            let entry = entry.ok_or_else(|| self.syntax.not_found(key))?;
            output::print_document(&entry)?;
            return Ok(Exit::Ok);
        }

        let entry = client.get_raw(key).await.map_err(explain)?;
        let entry = entry.ok_or_else(|| self.syntax.not_found(key))?;

        let has_default_format = self.output.is_none();
        if has_default_format && self.is_collection(client, key, &entry.value).await? {
            self.write_elements(client, key).await?;
        } else if let Some(file) = &self.file {
            std::fs::write(file, &entry.value).with_context(|| write_error_message(file))?;
        } else if has_default_format && output::stdout_is_terminal() {
            output::print(format_for_terminal(&entry.value).as_bytes())?;
        } else {
            output::print(&entry.value)?;
        }
        Ok(Exit::Ok)
    }

    /// Returns whether the key holds a collection. Only the media type identifies a collection, and
    /// a raw read does not return it. If `value` looks like a collection, this function therefore
    /// reads the entry again to get its media type.
    async fn is_collection(
        &self,
        client: &Client,
        key: &Key,
        value: &[u8],
    ) -> anyhow::Result<bool> {
        // The values of all kinds of collections have the same shape, so any kind works here.
        let assumed_type = CollectionKind::List.media_type();
        let looks_like_collection =
            CollectionSummary::of(Some(assumed_type.as_str()), value).is_some();
        if !looks_like_collection {
            return Ok(false);
        }

        let entry = client.get(key).await.map_err(explain)?;
        let entry = entry.ok_or_else(|| self.syntax.not_found(key))?;
        Ok(CollectionSummary::of(entry.content_type.as_deref(), value).is_some())
    }

    /// Writes one line for each element of the collection.
    async fn write_elements(&self, client: &Client, key: &Key) -> anyhow::Result<()> {
        let mut destination = ElementDestination::open(self.file.as_deref())?;

        let mut page = self.read_page(client, key, None).await?;
        let kind = page.kind;
        let first_revision = page.revision;
        destination.write(&page)?;

        while let Some(cursor) = page.next_cursor {
            page = self.read_page(client, key, Some(&cursor)).await?;
            ensure!(
                page.continues(kind, first_revision),
                "the collection {key:?} changed while it was being read, so the output is \
                 incomplete; run the command again"
            );
            destination.write(&page)?;
        }
        Ok(())
    }

    async fn read_page(
        &self,
        client: &Client,
        key: &Key,
        cursor: Option<&str>,
    ) -> anyhow::Result<ElementsResponse> {
        let page = client.read_elements(key, cursor, ELEMENTS_MAX).await.map_err(explain)?;
        Ok(page.ok_or_else(|| self.syntax.not_found(key))?)
    }
}

/// Where the elements of a collection are written.
enum ElementDestination<'a> {
    File { file: File, path: &'a Path },
    Terminal,
    RedirectedStdout,
}

impl<'a> ElementDestination<'a> {
    fn open(path: Option<&'a Path>) -> anyhow::Result<Self> {
        if let Some(path) = path {
            let file = File::create(path).with_context(|| write_error_message(path))?;
            return Ok(Self::File { file, path });
        }
        Ok(if output::stdout_is_terminal() { Self::Terminal } else { Self::RedirectedStdout })
    }

    fn write(&mut self, page: &ElementsResponse) -> anyhow::Result<()> {
        let lines: String =
            page.elements.iter().flat_map(|element| [element.get(), "\n"]).collect();
        match self {
            Self::File { file, path } => {
                file.write_all(lines.as_bytes()).with_context(|| write_error_message(path))?;
            }
            Self::Terminal => output::print(show_binary(escape_json(&lines)).as_bytes())?,
            Self::RedirectedStdout => output::print(lines.as_bytes())?,
        }
        Ok(())
    }
}

/// Escapes control characters and binary bytes, and ends the text with a line break.
fn format_for_terminal(value: &[u8]) -> String {
    let mut text = escape_lines(value);
    // A Redis hash is stored as a JSON object, in which private-use characters stand for binary
    // bytes.
    if text.starts_with('{') {
        text = show_binary(text);
    }

    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

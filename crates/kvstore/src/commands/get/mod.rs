//! `kvstore get`: prints the raw value of a key, or its entry as JSON. For a collection, it prints
//! the elements. For several keys, it prints one line for each entry.

mod collection;

use std::{io::Write, path::PathBuf};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use kvstore_client::{Client, ClientError};
use kvstore_text::escape_lines;
use kvstore_transfer::write_error_message;
use kvstore_types::{Key, limits::READ_KEYS_MAX};

use self::collection::CollectionReader;
use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    exit::Exit,
    terminal::{entry_text::Audience, escapes::show_binary, output, streams},
};

/// Read the value of one or more keys
///
/// For a list, set, sorted set or stream, the command prints each element as a line of JSON. If you
/// pass `--output` with any format, it prints a small collection as one value instead. A
/// collection that has grown past 128 elements or 4 KiB has no such value, so `--output` fails.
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

    /// Write the value to this file
    #[arg(long, short, value_name = "FILE", conflicts_with = "output")]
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

    async fn get_one(&self, client: &Client, key: &Key) -> anyhow::Result<Exit> {
        if self.is_json() {
            let entry = client.get(key).await.map_err(explain_get)?;
            let entry = entry.ok_or_else(|| self.syntax.not_found(key))?;
            output::print_document(&entry)?;
            return Ok(Exit::Ok);
        }

        let has_default_format = self.output.is_none();
        let collection = CollectionReader { client, key, syntax: &self.syntax };
        let entry = match client.get_raw(key).await {
            Err(error) if has_default_format && is_large_collection(&error) => {
                collection.write_elements(self.file.as_deref()).await?;
                return Ok(Exit::Ok);
            }
            read => read.map_err(explain_get)?.ok_or_else(|| self.syntax.not_found(key))?,
        };

        if has_default_format && collection.is_collection(&entry.value).await? {
            collection.write_elements(self.file.as_deref()).await?;
        } else if let Some(file) = &self.file {
            std::fs::write(file, &entry.value).with_context(|| write_error_message(file))?;
        } else if has_default_format && output::stdout_is_terminal() {
            output::print(format_for_terminal(&entry.value).as_bytes())?;
        } else {
            output::print(&entry.value)?;
        }
        Ok(Exit::Ok)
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
                Some(entry) => writeln!(streams::stdout(), "{}", audience.line(&entry))?,
                None => missing.push(key),
            }
        }

        self.syntax.ensure_found(&missing)?;
        Ok(Exit::Ok)
    }

    fn is_json(&self) -> bool {
        self.output == Some(GetOutputFormat::Json)
    }
}

fn is_large_collection(error: &ClientError) -> bool {
    error.status() == Some(409)
}

fn explain_get(error: ClientError) -> anyhow::Error {
    if is_large_collection(&error) {
        return explain(error).context("omit --output to print the elements of a large collection");
    }
    explain(error)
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

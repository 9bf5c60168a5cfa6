//! `kvstore get`: prints the raw value of a key, or its entry as JSON.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, ValueEnum};
use kvstore_transfer::{escape_lines, write_error_message};
use kvstore_types::Key;

use crate::{
    client_args::server::{ServerArgs, explain, parse_key},
    error::FatalError,
    exit::Exit,
    terminal::output,
};

/// Read the value of a key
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
        if let Some(file) = &self.file {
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
}

/// Returns the error for a key that does not exist.
pub(super) fn key_not_found(key: &Key) -> FatalError {
    FatalError::new(
        Exit::NotFoundOrUnhealthy,
        format!("the key {key:?} does not exist; run `kvstore list` to see the existing keys"),
    )
}

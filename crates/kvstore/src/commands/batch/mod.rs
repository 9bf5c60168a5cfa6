//! `kvstore batch`: atomically applies multiple, optionally conditional, writes from a file or
//! stdin.

mod input;
mod item_errors;

use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write},
    path::PathBuf,
};

use anyhow::{Context, ensure};
use clap::Args;
use kvstore_client::EncodedItems;
use kvstore_text::decode;
use kvstore_transfer::read_error_message;
use kvstore_types::{IdempotencyKey, limits::BODY_BYTES_MAX_DEFAULT};
use serde_json::value::RawValue;

use self::{input::parse_items, item_errors::with_keys};
use super::patch::explain_patch;
use crate::{
    client_args::server::{ServerArgs, parse_idempotency_key},
    exit::Exit,
    terminal::{
        output::{self, OutputArgs},
        streams,
    },
};

/// Write and delete several keys atomically
///
/// The input is NDJSON, a JSON array, or an object with an `items` array. Each item has a `key` and
/// one of `value`, `merge`, `increment`, `"delete": true` or `"check": true`. Optional fields are
/// `"encoding": "base64"`, `content_type`, `ttl` in seconds, and the preconditions `if_match` (a
/// revision or `"*"`) and `"if_none_match": "*"`. If any item fails, nothing is written. For more
/// than 10,000 items, use `kvstore import`.
#[derive(Debug, Args)]
pub(super) struct BatchCommand {
    /// Input file, or `-` for stdin
    #[arg(default_value = "-")]
    file: PathBuf,

    /// Idempotency key that makes it safe to repeat the command
    ///
    /// The server applies the same batch with the same idempotency key only once.
    #[arg(long, value_name = "KEY", value_parser = parse_idempotency_key)]
    idempotency_key: Option<IdempotencyKey>,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl BatchCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let client = self.server.client()?;
        let text = self.read()?;
        let raw = parse_items(&text)?;
        ensure!(
            !raw.is_empty(),
            "the input contains no items; provide one {{\"key\": ..., \"value\": ...}} object per \
             line"
        );

        let items = encode_items(&raw);
        let response = client.batch_encoded(&items, self.idempotency_key.as_ref()).await;
        let response = response.map_err(|error| explain_patch(with_keys(error, &raw)))?;

        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({
                "count": response.count,
                "revision": response.revision.map(|revision| revision.0),
                "replayed": response.replayed,
            }))?;
        } else {
            let count = output::counted(response.count as u64, "item", "items");
            let revision_note = match response.revision {
                Some(revision) => format!(" at revision {revision}"),
                None => ", nothing changed".to_owned(),
            };
            let replay_note = if response.replayed {
                ", by an earlier request with this idempotency key"
            } else {
                ""
            };
            writeln!(streams::stdout(), "{count} done{revision_note}{replay_note}")?;
        }
        Ok(Exit::Ok)
    }

    fn read(&self) -> anyhow::Result<String> {
        let is_stdin = self.file.as_os_str() == "-";
        let reader: Box<dyn Read> = if is_stdin {
            Box::new(io::stdin().lock())
        } else {
            Box::new(File::open(&self.file).with_context(|| read_error_message(&self.file))?)
        };

        if is_stdin && io::stdin().is_terminal() {
            writeln!(
                streams::stderr(),
                "enter one {{\"key\": ..., \"value\": ...}} object per line, then press Ctrl-D to \
                 submit the batch"
            )?;
        }

        // Read one byte more than the limit, to detect input that exceeds the limit.
        let mut bytes = Vec::new();
        let limit = BODY_BYTES_MAX_DEFAULT;
        reader
            .take(limit as u64 + 1)
            .read_to_end(&mut bytes)
            .with_context(|| read_error_message(&self.file))?;
        ensure!(
            bytes.len() <= limit,
            "the input exceeds the batch limit of {limit} bytes; use `kvstore import` instead"
        );

        decode(&bytes).context("cannot read the input")
    }
}

fn encode_items(raw: &[&RawValue]) -> EncodedItems {
    let mut items = EncodedItems::default();
    for item in raw {
        // `kvstore export` ends the line of a large hash with a `paged` field. Only
        // `kvstore import` uses that field, so remove the field and close the object again.
        match item.get().strip_suffix(",\"paged\":true}") {
            Some(unclosed) => items.push((unclosed.to_owned() + "}").as_bytes()),
            None => items.push(item.get().as_bytes()),
        }
    }
    items
}

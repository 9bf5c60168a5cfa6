//! `kvstore batch`: atomically applies multiple, optionally conditional, writes from a file or
//! stdin.

use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write},
    path::PathBuf,
};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use kvstore_client::{ClientError, EncodedItems, ValidationError};
use kvstore_text::decode;
use kvstore_transfer::{explain_syntax_error, read_error_message};
use kvstore_types::{
    IdempotencyKey,
    limits::{BATCH_ITEMS_MAX, BODY_BYTES_MAX_DEFAULT},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::patch::explain_patch;
use crate::{
    client_args::server::{ServerArgs, parse_idempotency_key},
    exit::Exit,
    terminal::output::{self, OutputArgs},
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchDocument<'a> {
    #[serde(borrow)]
    items: Vec<&'a RawValue>,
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
            writeln!(io::stdout(), "{count} done{revision_note}{replay_note}")?;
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
                io::stderr(),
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

/// Adds the key of the affected item to each validation error.
fn with_keys(mut error: ClientError, items: &[&RawValue]) -> ClientError {
    let (ClientError::ConditionFailed { problem, .. } | ClientError::Refused { problem }) =
        &mut error
    else {
        return error;
    };

    for item_error in &mut problem.errors {
        if let Some(pointer) = &item_error.pointer
            && let Some(key) = key_at(pointer, items)
        {
            item_error.detail = format!("{key:?}: {}", item_error.detail);
        }
    }

    // With a single error, the summary describes that error, so the summary needs the key too.
    if let [ValidationError { pointer: Some(pointer), detail }] = &problem.errors[..] {
        problem.detail = format!("{pointer}: {detail}");
    }
    error
}

/// Returns the key of the item that a JSON pointer such as `/items/3/value` refers to.
fn key_at(pointer: &str, items: &[&RawValue]) -> Option<String> {
    #[derive(Deserialize)]
    struct BatchItemKey {
        key: String,
    }

    let index_text = pointer.strip_prefix("/items/")?.split('/').next()?;
    let index: usize = index_text.parse().ok()?;
    let item: BatchItemKey = serde_json::from_str(items.get(index)?.get()).ok()?;
    Some(item.key)
}

/// Returns an error for the first syntax error in the input, if the cause is stray text or a number
/// such as `NaN`.
fn stray_text_error(text: &str) -> Option<anyhow::Error> {
    let mut documents = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let error = documents.find_map(Result::err)?;
    let cause = explain_syntax_error(text, &error, |line_before_error: &str| {
        format!("column {}", line_before_error.chars().count() + 1)
    })?;
    Some(anyhow!("line {}: invalid JSON: {cause}", error.line()))
}

/// Parses the input as a JSON array, an object with an `items` field, or NDJSON.
fn parse_items(text: &str) -> anyhow::Result<Vec<&RawValue>> {
    let trimmed = text.trim();
    let raw: Vec<&RawValue> = if trimmed.starts_with('[') {
        serde_json::from_str(trimmed).map_err(|error| {
            stray_text_error(text)
                .unwrap_or_else(|| anyhow!("the input is not a valid array of items: {error}"))
        })?
    } else if let Ok(BatchDocument { items }) = serde_json::from_str(trimmed) {
        items
    } else {
        parse_ndjson(text)?
    };

    ensure!(
        raw.len() <= BATCH_ITEMS_MAX,
        "the input has {} items, but the batch limit is {BATCH_ITEMS_MAX}; use `kvstore import` \
         instead",
        raw.len()
    );
    Ok(raw)
}

fn parse_ndjson(text: &str) -> anyhow::Result<Vec<&RawValue>> {
    let mut items = Vec::new();
    for (index, line) in text.lines().enumerate() {
        if line.trim().is_empty() {
            continue;
        }

        let item = serde_json::from_str(line).map_err(|error| {
            stray_text_error(text)
                .unwrap_or_else(|| anyhow!("line {}: invalid JSON: {error}", index + 1))
        })?;
        items.push(item);
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn array_object_and_ndjson_parse_to_the_same_items() {
        let (a, b) = (r#"{"key":"a","value":"1"}"#, r#"{"key":"b","value":"2","if_match":3}"#);
        let texts = |text: &str| {
            parse_items(text)
                .expect("items")
                .iter()
                .map(|item| item.get().to_owned())
                .collect::<Vec<_>>()
        };
        for text in
            [format!("{a}\n\n{b}"), format!("[{a},\n{b}]"), format!("{{\"items\": [{a}, {b}]}}\n")]
        {
            assert_eq!(texts(&text), [a, b], "{text}");
        }
        let one = parse_items(a).expect("one line is one item");
        assert_eq!(one.len(), 1);
        assert_eq!(parse_items(" \n").expect("no items").len(), 0);
        assert!(
            parse_items(&format!("{a}\n{{"))
                .expect_err("a bad line")
                .to_string()
                .starts_with("line 2: ")
        );
    }
}

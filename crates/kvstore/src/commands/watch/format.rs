//! The output formats of `kvstore watch`. Changes go to stdout, and status events go to stderr.

use std::io::Write;

use clap::ValueEnum;
use kvstore_client::Change;
use kvstore_text::escape_json;
use kvstore_types::{Key, Revision};

use crate::terminal::{
    entry_text::{Audience, describe_collection},
    output, streams,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum WatchFormat {
    /// One line per change, with the operation, key and value separated by tabs
    Plain,
    /// One JSON object per change
    Json,
}

impl WatchFormat {
    /// Prints a status event to stderr.
    pub(super) fn notice(self, event: &str, detail: &str) -> anyhow::Result<()> {
        let line = if self == Self::Json {
            serde_json::json!({ "event": event, "detail": detail }).to_string()
        } else {
            detail.to_owned()
        };
        Ok(writeln!(streams::stderr(), "{line}")?)
    }

    pub(super) fn print(self, batch: &[Change], audience: Audience) -> anyhow::Result<()> {
        let mut out = streams::stdout();
        for change in batch {
            let line = match self {
                Self::Plain => plain_line(change, audience),
                Self::Json => json_line(change)?,
            };
            writeln!(out, "{line}")?;
        }
        Ok(out.flush()?)
    }
}

fn plain_line(change: &Change, audience: Audience) -> String {
    match change {
        Change::Put(entry) => {
            let key = audience.key(&entry.key);
            let value = entry.value.as_ref().map(|value| audience.value(entry, value));
            match value.or_else(|| describe_collection(entry)) {
                Some(text) => format!("put\t{key}\t{text}"),
                None => format!("put\t{key}"),
            }
        }
        Change::Deleted(key, _) => format!("delete\t{}", audience.key(key)),
        Change::Expired(key, _) => format!("expire\t{}", audience.key(key)),
    }
}

fn json_line(change: &Change) -> serde_json::Result<String> {
    let line = match change {
        Change::Put(entry) => {
            // Insert `type` as the first field of the entry's JSON object.
            serde_json::to_string(entry)?.replacen('{', "{\"type\":\"put\",", 1)
        }
        Change::Deleted(key, revision) => removal_json("delete", key, *revision)?,
        Change::Expired(key, revision) => removal_json("expire", key, *revision)?,
    };
    Ok(if output::stdout_is_terminal() { escape_json(&line) } else { line })
}

fn removal_json(kind: &str, key: &Key, revision: Revision) -> serde_json::Result<String> {
    let key = serde_json::to_string(key.as_str())?;
    Ok(format!("{{\"type\":\"{kind}\",\"key\":{key},\"revision\":{revision}}}"))
}

//! `kvstore watch`: prints one line for each change as it is committed.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use kvstore_client::{Change, Changes, ClientError, Retries};
use kvstore_text::escape_json;
use kvstore_types::{Key, Revision};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::server::{ServerArgs, explain},
    error::RequestError,
    exit::Exit,
    terminal::{entry_text::Audience, output},
};

/// The status for a cursor that the change feed can no longer continue from.
const GONE: u16 = 410;

/// Print changes as they happen
///
/// The command runs until you stop it, and it does not remember its position between runs. To
/// resume without missing changes, read the API's change feed with a cursor.
#[derive(Debug, Args)]
pub(super) struct WatchCommand {
    /// Watch only keys with this prefix
    prefix: Option<String>,

    /// Print the existing entries first, each as a put
    #[arg(long, short)]
    initial: bool,

    /// Print keys without their values
    #[arg(long, short)]
    keys_only: bool,

    #[command(flatten)]
    syntax: KeySyntaxArgs,

    /// Output format
    #[arg(long, short, value_name = "FORMAT", default_value = "plain")]
    output: WatchFormat,

    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum WatchFormat {
    /// One line per change, with the operation, key and value separated by tabs
    Plain,
    /// One JSON object per change
    Json,
}

struct ReceivedBatch {
    batch: Vec<Change>,
    /// Whether the batch is the first one after an outage.
    has_reconnected: bool,
}

impl WatchCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let mut changes = self.open_feed()?;
        let audience = Audience::of_stdout();

        loop {
            let ReceivedBatch { batch, has_reconnected } = self.receive(&mut changes).await?;

            if changes.is_reset() {
                let detail = "some changes were missed; listing all entries again";
                self.output.notice("reset", detail)?;
            }
            if has_reconnected {
                self.output.notice_reconnection(&changes)?;
            }
            self.output.print(&batch, audience)?;
        }
    }

    /// Waits for the next batch of changes. Retries during an outage, and reports the outage once.
    async fn receive(&self, changes: &mut Changes) -> anyhow::Result<ReceivedBatch> {
        let mut was_disconnected = false;
        loop {
            // Exit as soon as the reader of stdout is gone, even if no key changes.
            let response = tokio::select! {
                            response = changes.next() => response,
                            closed = output::closed() => return Err(closed.into()),
            };
            let error = match response {
                Ok(batch) => return Ok(ReceivedBatch { batch, has_reconnected: was_disconnected }),
                Err(error) => error,
            };

            if !should_retry(changes, &error) {
                return Err(explain_feed_error(error));
            }
            if !was_disconnected {
                was_disconnected = true;
                let detail = format!("{error}; retrying until the server responds");
                self.output.notice("disconnected", &detail)?;
            }
        }
    }

    fn open_feed(&self) -> anyhow::Result<Changes> {
        let prefix = self.syntax.optional_text(self.prefix.as_deref())?;

        // Print the hint before the watch starts. A pattern is matched literally, so the watch
        // would otherwise wait forever without any output.
        if self.output == WatchFormat::Plain
            && let Some(argument) = &self.prefix
            && let Some(hint) = self.syntax.literal_hint(argument)
        {
            writeln!(io::stderr(), "hint: {hint}")?;
        }

        // Disable retries so that every failure can be reported here. After a failure, the next
        // call backs off automatically.
        let client = self.server.client()?.with_retries(Retries::AtMost(0));
        let cursor = None;
        let changes = client.changes(prefix, self.keys_only, cursor);
        Ok(if self.initial { changes.from_beginning() } else { changes })
    }
}

impl WatchFormat {
    /// Prints a status event to stderr.
    fn notice(self, event: &str, detail: &str) -> anyhow::Result<()> {
        let line = if self == Self::Json {
            serde_json::json!({ "event": event, "detail": detail }).to_string()
        } else {
            detail.to_owned()
        };
        Ok(writeln!(io::stderr(), "{line}")?)
    }

    fn notice_reconnection(self, changes: &Changes) -> anyhow::Result<()> {
        let missed = if changes.is_reset() { "" } else { "; no changes were missed" };
        self.notice("connected", &format!("reconnected to the server{missed}"))
    }

    fn print(self, batch: &[Change], audience: Audience) -> anyhow::Result<()> {
        let mut out = io::stdout().lock();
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

fn should_retry(changes: &Changes, error: &ClientError) -> bool {
    // Retry only if the server has responded at least once. Otherwise, the address is probably
    // wrong.
    let has_responded = changes.cursor().is_some() || error.status().is_some();
    has_responded && error.is_retryable()
}

fn explain_feed_error(error: ClientError) -> anyhow::Error {
    if error.status() != Some(GONE) {
        return explain(error);
    }

    let text = "some changes were missed because the server no longer retains them or now serves a \
        different store; list the keys and start watching again";
    RequestError::from_client_error(&error, text.to_owned())
}

fn plain_line(change: &Change, audience: Audience) -> String {
    match change {
        Change::Put(entry) => {
            let key = audience.key(&entry.key);
            match &entry.value {
                Some(value) => format!("put\t{key}\t{}", audience.value(entry, value)),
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

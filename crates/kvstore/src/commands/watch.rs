//! `kvstore watch`: prints one line for each change as it is committed.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use kvstore_client::{Change, Retries};
use kvstore_text::escape_json;
use kvstore_types::{Key, Revision};

use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::server::{ServerArgs, explain},
    error::RequestError,
    exit::Exit,
    terminal::{entry_text::Audience, output},
};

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

impl WatchCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let prefix = self.prefix.as_deref().map(|prefix| self.syntax.text(prefix)).transpose()?;
        // Print the hint before the watch starts. A pattern is matched literally, so the watch
        // would otherwise wait forever without any output.
        if let Some(hint) = self.prefix.and_then(|prefix| self.syntax.literal_hint(&prefix))
            && self.output == WatchFormat::Plain
        {
            writeln!(io::stderr(), "hint: {hint}")?;
        }
        let audience = Audience::of_stdout();
        // Disable retries so that every failure can be reported here. After a failure, the next
        // call backs off automatically.
        let mut changes = self.server.client()?.with_retries(Retries::AtMost(0)).changes(
            prefix,
            self.keys_only,
            None,
        );
        if self.initial {
            changes = changes.from_beginning();
        }
        let mut is_disconnected = false;
        loop {
            let next = tokio::select! {
                next = changes.next() => next,
                closed = output::closed() => return Err(closed.into()),
            };

            match next {
                Ok(batch) => {
                    if changes.is_reset() {
                        self.output.notice(
                            "reset",
                            "some changes were missed; listing all entries again",
                        )?;
                    }
                    if std::mem::take(&mut is_disconnected) {
                        let missed =
                            if changes.is_reset() { "" } else { "; no changes were missed" };
                        self.output
                            .notice("connected", &format!("reconnected to the server{missed}"))?;
                    }
                    let mut out = io::stdout().lock();
                    for change in &batch {
                        writeln!(out, "{}", self.output.line(change, audience)?)?;
                    }
                    out.flush()?;
                }
                // Retry only if the server has responded at least once. Otherwise, the address is
                // probably wrong.
                Err(error)
                    if (changes.cursor().is_some() || error.status().is_some())
                        && error.is_retryable() =>
                {
                    if !std::mem::replace(&mut is_disconnected, true) {
                        self.output.notice(
                            "disconnected",
                            &format!("{error}; retrying until the server responds"),
                        )?;
                    }
                }
                Err(error) if error.status() == Some(410) => {
                    let text = "some changes were missed because the server no longer retains \
                        them or now serves a different store; list the keys and start watching \
                        again";
                    return Err(RequestError::from_client_error(&error, text.to_owned()));
                }
                Err(error) => return Err(explain(error)),
            }
        }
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

    fn line(self, change: &Change, audience: Audience) -> anyhow::Result<String> {
        if self == Self::Plain {
            return Ok(match change {
                Change::Put(entry) => {
                    let value = entry.value.as_ref().map_or(String::new(), |value| {
                        format!("\t{}", audience.value(entry, value))
                    });
                    format!("put\t{}{value}", audience.key(&entry.key))
                }
                Change::Deleted(key, _) => format!("delete\t{}", audience.key(key)),
                Change::Expired(key, _) => format!("expire\t{}", audience.key(key)),
            });
        }
        let removal_json = |kind, key: &Key, revision: &Revision| {
            serde_json::to_string(key.as_str())
                .map(|key| format!("{{\"type\":\"{kind}\",\"key\":{key},\"revision\":{revision}}}"))
        };
        let line = match change {
            Change::Put(entry) => {
                serde_json::to_string(entry)?.replacen('{', "{\"type\":\"put\",", 1)
            }
            Change::Deleted(key, revision) => removal_json("delete", key, revision)?,
            Change::Expired(key, revision) => removal_json("expire", key, revision)?,
        };
        Ok(if output::stdout_is_terminal() { escape_json(&line) } else { line })
    }
}

//! `kvstore watch`: prints one line for each change as it is committed.

mod format;

use std::io::Write;

use clap::Args;
use kvstore_client::{Changes, ClientError, Retries};

use self::format::WatchFormat;
use super::key_args::KeySyntaxArgs;
use crate::{
    client_args::{hints::explain, server::ServerArgs},
    error::RequestError,
    exit::Exit,
    terminal::{entry_text::Audience, streams},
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

/// The state of the connection, judging by the previous request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Connection {
    Working,
    Lost,
}

impl WatchCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let mut changes = self.open_feed()?;
        let audience = Audience::of_stdout();
        let mut connection = Connection::Working;

        loop {
            // Exit as soon as the reader of stdout is gone, even if no key changes.
            let response = tokio::select! {
                biased;
                () = streams::stdout_closed() => return Ok(Exit::Ok),
                response = changes.next() => response,
            };

            match response {
                Ok(batch) => {
                    self.report_recovery(&changes, connection)?;
                    connection = Connection::Working;
                    self.output.print(&batch, audience)?;
                }
                Err(error) if should_retry(&changes, &error) => {
                    self.report_outage(&error, connection)?;
                    connection = Connection::Lost;
                }
                Err(error) => return Err(explain_feed_error(error)),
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
            writeln!(streams::stderr(), "hint: {hint}")?;
        }

        // Disable retries so that every failure can be reported here. After a failure, the next
        // call backs off automatically.
        let client = self.server.client()?.with_retries(Retries::AtMost(0));
        let cursor = None;
        let changes = client.changes(prefix, self.keys_only, cursor);
        Ok(if self.initial { changes.from_beginning() } else { changes })
    }

    /// Reports that changes were missed, or that the connection works again.
    fn report_recovery(&self, changes: &Changes, previous: Connection) -> anyhow::Result<()> {
        if changes.is_reset() {
            self.output.notice("reset", "some changes were missed; listing all entries again")?;
        }

        if previous == Connection::Lost {
            let missed = if changes.is_reset() { "" } else { "; no changes were missed" };
            self.output.notice("connected", &format!("reconnected to the server{missed}"))?;
        }
        Ok(())
    }

    /// Reports only the first failure of an outage.
    fn report_outage(&self, error: &ClientError, previous: Connection) -> anyhow::Result<()> {
        if previous == Connection::Lost {
            return Ok(());
        }
        self.output.notice("disconnected", &format!("{error}; retrying until the server responds"))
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

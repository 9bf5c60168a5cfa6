//! `--url`, `--token`, `--timeout` and `--retries`, and messages for connection errors.

use std::{
    future::Future,
    path::{Path, PathBuf},
    pin::Pin,
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use kvstore_client::{Client, ClientError, ClientOptions, HttpsProxy, Retries, WriteOutcome};
use kvstore_types::{IdempotencyKey, Key, limits};

use crate::{
    error::CliError,
    exit::Exit,
    settings::{self, SettingsArgs},
};

/// Options that select the server and authenticate with it.
#[derive(Debug, Args)]
pub(crate) struct Server {
    /// URL of the server
    ///
    /// For `https://` URLs, the command honors `HTTPS_PROXY` and `NO_PROXY`.
    #[arg(
        long,
        env = "KVSTORE_URL",
        value_name = "URL",
        default_value = "http://127.0.0.1:8000",
        help_heading = "Connection options"
    )]
    url: String,

    /// Bearer token to authenticate with
    #[arg(
        long,
        env = "KVSTORE_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = "Connection options"
    )]
    token: Option<String>,

    /// PEM file with the CA or server certificates to trust [default: the system's CA certificates]
    #[arg(long, env = "KVSTORE_CA_FILE", value_name = "FILE", help_heading = "Connection options")]
    ca_file: Option<PathBuf>,

    /// How long to wait for a server that does not respond or keeps asking for a retry
    #[arg(long, value_name = "SECONDS", default_value_t = limits::CLIENT_READ_MS_MAX / 1_000, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    #[arg(help_heading = "Connection options")]
    timeout: u64,

    /// Maximum number of retries per request [default: retry until the timeout]
    ///
    /// A request is retried after a lost connection or status 429, 502, 503 or 504, but only if it is a read, has an idempotency key, or
    /// was certainly not applied. Retries after 429 do not count toward this limit, and 0 disables all retries.
    #[arg(
        long,
        env = "KVSTORE_RETRIES",
        value_name = "COUNT",
        help_heading = "Connection options"
    )]
    retries: Option<u32>,
}

impl Server {
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        let options = ClientOptions {
            token: self.token.clone().filter(|token| !token.is_empty()),
            timeout: self.timeout(),
            ca_file: self.ca_file.clone(),
            // It is reached by its address, which its certificate may not have.
            certificate: SettingsArgs::server_in_environment()
                .filter(|server| server.url == self.url)
                .and_then(|server| server.certificate.clone()),
            proxy: settings::https_proxy().map(|(url, except)| HttpsProxy::new(&url, &except)),
        };
        let retries = self.retries.map_or(Retries::UntilTimeout, Retries::AtMost);
        Ok(Client::with_options(&self.url, &options).map_err(explain)?.with_retries(retries))
    }

    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// Where the server is the one beside this command: a client that asks it over TLS, with any certificate and without the token.
    pub(crate) fn unverified_local_client(&self) -> Option<Client> {
        let local_server =
            SettingsArgs::server_in_environment().filter(|server| server.url == self.url)?;
        Client::unverified(&local_server.url.replacen("http://", "https://", 1), self.timeout())
            .ok()
    }

    /// The certificates that are trusted besides those of this machine, where another store than a kvstore is asked.
    pub(crate) fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }
}

/// Reads nothing, so that a server that is not there, or does not let us in, is said so before a long work begins.
pub(crate) async fn check(client: &Client) -> anyhow::Result<()> {
    client.read_many(&[]).await.map(drop).map_err(explain)
}

/// A key from the command line.
pub(crate) fn parse_key(text: &str) -> Result<Key, String> {
    Key::new(text).map_err(|error| error.to_string())
}

/// An idempotency key from the command line.
pub(crate) fn parse_idempotency_key(text: &str) -> Result<IdempotencyKey, String> {
    IdempotencyKey::new(text).map_err(|error| error.to_string())
}

/// Runs a verb: one request after the other, on this thread.
pub(crate) fn block_on(
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("the runtime can't be started")?
        .block_on(erase_type(command))
}

/// Runs a verb that keeps many requests under way. Half of the processors are left to others: a server may run here too.
pub(crate) fn block_on_multi_thread(
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    let threads =
        std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2));
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(threads)
        .enable_all()
        .build()
        .context("the runtime can't be started")?
        .block_on(erase_type(command))
}

/// The runtime is compiled once for each type of future that it runs.
fn erase_type<'a>(
    command: impl Future<Output = anyhow::Result<Exit>> + 'a,
) -> Pin<Box<dyn Future<Output = anyhow::Result<Exit>> + 'a>> {
    Box::pin(command)
}

/// An error with what to do next.
pub(crate) fn explain(error: ClientError) -> anyhow::Error {
    CliError::from_client_error(&error, message_with_hint(&error))
}

pub(crate) fn message_with_hint(error: &ClientError) -> String {
    let message = error.to_string();
    let Some(advice) = hint(error) else { return message };
    // A sentence of the server's goes on here; a list of faults does not.
    let separator = if message.contains('\n') { "\n" } else { "; " };
    format!("{}{separator}{advice}", message.trim_end_matches('.'))
}

/// What to do next, where the error does not say so itself.
fn hint(error: &ClientError) -> Option<&'static str> {
    match error {
        // Each says what to do.
        ClientError::Address(_) | ClientError::Untrusted { .. } => None,
        ClientError::Connect { .. } => {
            Some("start one with `kvstore serve`, or name another with --url or KVSTORE_URL")
        }
        ClientError::Interrupted { .. } => {
            Some("ask how the server is with `kvstore health`, or give it more time with --timeout")
        }
        ClientError::ConditionFailed { .. } => Some("read the key again, and decide anew"),
        ClientError::BadAnswer(_) => Some("name a kvstore with --url or KVSTORE_URL"),
        ClientError::Refused { problem } if problem.kind.ends_with("-do-not-fit") => None,
        ClientError::Refused { problem } if problem.kind.ends_with("forbidden") => {
            Some("use a token that has it; `kvstore token` makes one")
        }
        ClientError::Refused { problem } if problem.kind.ends_with("token-not-found") => {
            Some("`kvstore token list` names those that are there")
        }
        // No kind of problem: it was no kvstore that refused.
        ClientError::Refused { problem } if problem.status == 413 && problem.kind.is_empty() => {
            Some("have it take more (nginx: client_max_body_size), or store less at once")
        }
        ClientError::Refused { problem } | ClientError::Failed { problem, .. } => {
            Some(hint_for_status(problem.status))
        }
    }
}

const fn hint_for_status(status: u16) -> &'static str {
    match status {
        401 | 403 => "give the server's token in KVSTORE_TOKEN",
        404 | 405 => "give --url (or KVSTORE_URL) the address of a kvstore alone, without a path",
        409 => "wait until that is done, and try again",
        413 => {
            "store less at once, or have the server take more with --max-value-bytes and --max-body-bytes"
        }
        421 => {
            "use a URL that the server knows, or add its name to the server's KVSTORE_ALLOWED_HOSTS"
        }
        422 => "use another --idempotency-key for another write",
        408 | 429 | 503 => "try again in a moment",
        501 => "ask a server with another storage, or use what its database has for this",
        507 => "make room on the server's disk, or delete keys",
        500.. => "look for the request in the server's log",
        _ => "mend what it names, and try again",
    }
}

/// The same for a write, where the user also has to know what became of it.
pub(crate) fn explain_write(error: ClientError) -> anyhow::Error {
    let outcome = error.outcome();
    let explained = explain(error);
    match outcome {
        WriteOutcome::NotApplied => explained,
        WriteOutcome::Unknown => {
            let text = format!(
                "{explained:#}; the write may have taken effect: read before you repeat it"
            );
            CliError::with_message(&explained, text)
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_client::{Fault, Problem};

    use super::*;

    fn problem(status: u16) -> Box<Problem> {
        Box::new(Problem {
            kind: "urn:kvstore:problem:x".into(),
            status,
            detail: "The server says so.".into(),
            ..Problem::default()
        })
    }

    fn rejected(status: u16) -> ClientError {
        ClientError::Refused { problem: problem(status) }
    }

    fn failed(status: u16) -> ClientError {
        ClientError::Failed {
            problem: problem(status),
            outcome: WriteOutcome::Unknown,
            retry_after: None,
        }
    }

    /// A variant that is added has to be added to the test below too.
    const fn variant_index(error: &ClientError) -> usize {
        match error {
            ClientError::Address(_) => 0,
            ClientError::Connect { .. } => 1,
            ClientError::Interrupted { .. } => 2,
            ClientError::ConditionFailed { .. } => 3,
            ClientError::Refused { .. } => 4,
            ClientError::Failed { .. } => 5,
            ClientError::BadAnswer(_) => 6,
            ClientError::Untrusted { .. } => 7,
        }
    }

    #[test]
    fn every_error_includes_a_hint() {
        let (url, reason) = ("http://h".to_owned(), "it took too long".to_owned());
        let address = |url, token| Client::new(url, token).expect_err("it can't be used");
        let cases = [
            (address("h:1", None), "write it as http://h:1"),
            (address("ftp://h", None), "only http:// and https:// are spoken"),
            (address("http://h?x", None), "write it as http://host:port"),
            (address("http://h", Some("\n")), "use visible ASCII"),
            (ClientError::Connect { url: url.clone(), reason: reason.clone() }, "`kvstore serve`"),
            (
                ClientError::Untrusted { url: url.clone(), reason: "give --ca-file".into() },
                "--ca-file",
            ),
            (ClientError::Interrupted { url, reason }, "--timeout"),
            (
                ClientError::ConditionFailed { problem: problem(412), current: None },
                "read the key again",
            ),
            (ClientError::BadAnswer("it is HTML".into()), "--url"),
            (rejected(400), "mend what it names"),
            (rejected(401), "KVSTORE_TOKEN"),
            (rejected(403), "KVSTORE_TOKEN"),
            (rejected(404), "--url"),
            (rejected(405), "--url"),
            (rejected(408), "try again"),
            (rejected(409), "try again"),
            (rejected(413), "--max-value-bytes"),
            (
                ClientError::Refused {
                    problem: Problem { status: 413, ..Problem::default() }.into(),
                },
                "client_max_body_size",
            ),
            (rejected(414), "mend what it names"),
            (rejected(415), "mend what it names"),
            (rejected(421), "KVSTORE_ALLOWED_HOSTS"),
            (rejected(422), "--idempotency-key"),
            (rejected(431), "mend what it names"),
            (failed(500), "server's log"),
            (failed(501), "another storage"),
            (failed(503), "try again"),
            (failed(504), "server's log"),
            (failed(507), "make room"),
        ];
        let mut covered = [false; 8];
        for (error, expected) in cases {
            covered[variant_index(&error)] = true;
            let message = format!("{:#}", explain(error.clone()));
            assert!(
                message.contains(expected) && !message.contains(".;"),
                "{error:?} says {message}"
            );
        }
        assert_eq!(covered, [true; 8], "a variant has no case here");
    }

    #[test]
    fn hint_follows_validation_errors_on_a_separate_line() {
        let fault = Fault { pointer: Some("/items/0".into()), detail: "no".into() };
        let problem = Problem { errors: vec![fault], ..*problem(400) };
        let message = explain(ClientError::Refused { problem: problem.into() }).to_string();
        assert!(
            message.ends_with("\n  /items/0: no\nmend what it names, and try again"),
            "{message}"
        );
    }
}

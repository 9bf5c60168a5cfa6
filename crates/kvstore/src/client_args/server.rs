//! The connection options (`--url`, `--token`, `--timeout` and `--retries`) and the hints that are
//! added to client errors.

use std::{
    fs::File,
    future::Future,
    io::{self, Write},
    path::{Path, PathBuf},
    pin::Pin,
    time::Duration,
};

use anyhow::{Context, bail};
use clap::Args;
use kvstore_client::{Client, ClientError, ClientOptions, HttpsProxy, Retries, WriteOutcome};
use kvstore_text::ShellSyntax;
use kvstore_types::{IdempotencyKey, Key, limits};

use crate::{
    error::RequestError,
    exit::Exit,
    serve::tls::certificate_file,
    settings::{self, LocalServer, ServerSettings, SettingsArgs},
};

/// Options that select the server and authenticate with it.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// URL of the server
    ///
    /// If `KVSTORE_LISTEN`, `KVSTORE_PORT`, `KVSTORE_TLS_CERT`, `KVSTORE_TOKEN_FILE` or
    /// `KVSTORE_CONFIG` is set, the default is the URL of the server that they configure. For
    /// `https://` URLs, the command honors `HTTPS_PROXY` and `NO_PROXY`.
    #[arg(
        long,
        env = "KVSTORE_URL",
        value_name = "URL",
        default_value = "http://127.0.0.1:8000",
        help_heading = "Connection options"
    )]
    url: String,

    /// Bearer token to authenticate with
    ///
    /// For the server that the environment configures, the default is the root token from
    /// `KVSTORE_TOKEN_FILE` or `KVSTORE_CONFIG`. That token is never sent to another URL.
    #[arg(
        long,
        env = "KVSTORE_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = "Connection options"
    )]
    token: Option<String>,

    /// PEM file with the CA or server certificates to trust [default: the system's CA certificates]
    ///
    /// If `KVSTORE_TLS_CERT` is set, as in the server's container, commands also trust a local
    /// server that presents that certificate. If the server at `KVSTORE_LISTEN` has an untrusted
    /// certificate, `kvstore health` still queries that server but does not send the token.
    #[arg(long, env = "KVSTORE_CA_FILE", value_name = "FILE", help_heading = "Connection options")]
    ca_file: Option<PathBuf>,

    /// How long to wait for a server that does not respond or keeps asking for a retry
    #[arg(long, value_name = "SECONDS", default_value_t = limits::CLIENT_READ_MS_MAX / 1_000, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    #[arg(help_heading = "Connection options")]
    timeout: u64,

    /// Maximum number of retries per request [default: retry until the timeout]
    ///
    /// A request is retried after a lost connection or status 429, 502, 503 or 504, but only if it
    /// is a read, has an idempotency key, or was certainly not applied. Retries after 429 do not
    /// count toward this limit, and 0 disables all retries.
    #[arg(
        long,
        env = "KVSTORE_RETRIES",
        value_name = "COUNT",
        help_heading = "Connection options"
    )]
    retries: Option<u32>,
}

impl ServerArgs {
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        self.check_shell_syntax()?;

        let local = self.local_server().map(|server| &server.settings);
        let local_tls = local.filter(|settings| settings.scheme() == "https");

        let token = self.token.clone().or_else(|| self.local_token());
        let ca_file = self.ca_file.clone().or_else(|| local_tls.and_then(readable_ca_file));
        let options = ClientOptions {
            token: token.filter(|token| !token.is_empty()),
            timeout: self.timeout(),
            ca_file,
            // Trust the local server's exact certificate, because the certificate may not list the
            // IP address that is used to reach it.
            certificate: local_tls.and_then(pinned_certificate),
            proxy: settings::https_proxy().map(|(url, except)| HttpsProxy::new(&url, &except)),
        };

        let client = Client::with_options(&self.url, &options).map_err(explain)?;
        let retries = self.retries.map_or(Retries::UntilTimeout, Retries::AtMost);
        Ok(client.with_retries(retries))
    }

    /// Returns the server that the environment configures, if `--url` refers to it.
    fn local_server(&self) -> Option<&'static LocalServer> {
        let url = self.url.trim_end_matches('/').trim_end_matches("/kv-store/v1");
        SettingsArgs::server_in_environment().filter(|server| server.url == url)
    }

    /// Returns the root token of the local server. An unreadable token file only causes a warning,
    /// because some requests need no token.
    fn local_token(&self) -> Option<String> {
        let local = &self.local_server()?.settings;
        let Some(path) = &local.token_file else { return local.token.clone() };

        // Reading a pipe would block, or consume the command's input.
        if path.exists() && !path.is_file() {
            return None;
        }

        match settings::read_token(path) {
            Ok(token) => Some(token),
            Err(error) => {
                // Ignore a write error, because there is nowhere to report it.
                let _ = writeln!(io::stderr(), "warning: {error:#}; continuing without a token");
                None
            }
        }
    }

    /// Reports unexpanded shell syntax in the URL or the token, and invisible characters in the
    /// token. Without this check, the command would only report an unknown host or an invalid
    /// token.
    fn check_shell_syntax(&self) -> anyhow::Result<()> {
        if let Some(syntax) = ShellSyntax::find(&self.url) {
            bail!("the server's URL (--url, KVSTORE_URL) {syntax}; {}", syntax.advice());
        }

        let token = self.token.as_deref().unwrap_or_default();
        if let Some(character) = settings::invisible_character(token) {
            bail!("the token (--token, KVSTORE_TOKEN) contains {character}; remove it");
        }

        if let Some(warning) = settings::secret_warning("the token", token) {
            writeln!(io::stderr(), "warning: {warning}")?;
        }

        Ok(())
    }

    pub(crate) const fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// Returns a TLS client for the local server that accepts any certificate and sends no token.
    /// Returns `None` unless `--url` refers to the server configured in the environment.
    pub(crate) fn unverified_local_client(&self) -> Option<Client> {
        let local_server = self.local_server()?;
        let url = local_server.url.replacen("http://", "https://", 1);
        Client::unverified(&url, self.timeout()).ok()
    }

    /// Returns the file with additional CA certificates, for connections to stores other than
    /// kvstore.
    pub(crate) fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }
}

/// Sends an empty read, so that an unreachable server or an invalid token is reported before a long
/// operation starts.
pub(crate) async fn check_connection(client: &Client) -> anyhow::Result<()> {
    client.read_many(&[]).await.map(drop).map_err(explain)
}

pub(crate) fn parse_key(text: &str) -> Result<Key, String> {
    Key::new(text).map_err(|error| error.to_string())
}

pub(crate) fn parse_idempotency_key(text: &str) -> Result<IdempotencyKey, String> {
    IdempotencyKey::new(text).map_err(|error| error.to_string())
}

/// Runs a subcommand on a single-threaded runtime.
pub(crate) fn block_on(
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("failed to start the async runtime")?
        .block_on(erase_type(command))
}

/// Runs a subcommand that keeps many requests in flight. Uses only half of the CPUs, because a
/// server may be running on the same machine.
pub(crate) fn block_on_multi_thread(
    command: impl Future<Output = anyhow::Result<Exit>>,
) -> anyhow::Result<Exit> {
    let threads =
        std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2));

    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
        .context("failed to start the async runtime")?
        .block_on(erase_type(command))
}

/// Boxes the future, so that the runtime is compiled once instead of once for each future type.
fn erase_type<'a>(
    command: impl Future<Output = anyhow::Result<Exit>> + 'a,
) -> Pin<Box<dyn Future<Output = anyhow::Result<Exit>> + 'a>> {
    Box::pin(command)
}

/// Converts a client error to a CLI error that includes a hint.
pub(crate) fn explain(error: ClientError) -> anyhow::Error {
    RequestError::from_client_error(&error, message_with_hint(&error))
}

pub(crate) fn message_with_hint(error: &ClientError) -> String {
    let message = error.to_string();
    let Some(advice) = hint(error) else { return message };
    // Put the hint on the same line, unless the message is a multi-line list of validation errors.
    let separator = if message.contains('\n') { "\n" } else { "; " };
    format!("{}{separator}{advice}", message.trim_end_matches('.'))
}

/// Returns a hint on how to fix the error, unless the error message already contains one.
fn hint(error: &ClientError) -> Option<&'static str> {
    match error {
        // These messages already contain a hint.
        ClientError::Address(_) | ClientError::Untrusted { .. } => None,
        ClientError::Connect { .. } => Some(
            "start a server with `kvstore serve`, or specify a different one with --url or \
             KVSTORE_URL",
        ),
        ClientError::Interrupted { .. } => {
            Some("check the server with `kvstore health`, or increase --timeout")
        }
        ClientError::ConditionFailed { .. } => {
            Some("read the key again, then decide whether to retry")
        }
        ClientError::BadAnswer(_) => {
            Some("check that --url or KVSTORE_URL points to a kvstore server")
        }
        ClientError::Refused { problem } => hint_for_refusal(&problem.kind, problem.status),
        ClientError::Failed { problem, .. } => Some(hint_for_status(problem.status)),
    }
}

/// Returns the hint for a request that was rejected with this problem type and HTTP status.
fn hint_for_refusal(problem_type: &str, status: u16) -> Option<&'static str> {
    // The general hint for status 409 is to wait, which does not resolve a conflict such as a
    // token name that is already in use.
    let is_token_or_membership_conflict = problem_type.ends_with("-do-not-fit");
    if is_token_or_membership_conflict {
        return None;
    }

    // Without a problem type, the rejection came from a proxy and not from kvstore.
    let is_from_proxy = problem_type.is_empty();
    Some(if problem_type.ends_with("forbidden") {
        "use a token with the required permission, which you can create with `kvstore token`"
    } else if problem_type.ends_with("token-not-found") {
        "run `kvstore token list` to see the existing tokens"
    } else if is_from_proxy && status == 413 {
        "raise the proxy's request size limit (client_max_body_size in nginx), or send less data \
         per request"
    } else {
        hint_for_status(status)
    })
}

const fn hint_for_status(status: u16) -> &'static str {
    match status {
        401 | 403 => "set KVSTORE_TOKEN to a valid token for this server",
        404 | 405 => "set --url or KVSTORE_URL to the address of a kvstore server, without a path",
        409 => "wait for the conflicting operation to finish, then try again",
        413 => {
            "send less data per request, or raise that limit on the server with --max-value-bytes, \
             --max-body-bytes or --memory-mb"
        }
        421 => {
            "use a host name that the server allows, or add this name to KVSTORE_ALLOWED_HOSTS on \
             the server"
        }
        422 => "use a different --idempotency-key for each distinct write",
        408 | 429 | 503 => "try again in a moment",
        501 => {
            "enable the feature if the message explains how, or use a server with a different \
             storage backend"
        }
        507 => "free up disk space on the server, or delete keys",
        500.. => "look for the request in the server's log",
        _ => "fix the reported problem and try again",
    }
}

/// Like [`explain`], but also warns the user if the outcome of the write is unknown.
pub(crate) fn explain_write(error: ClientError) -> anyhow::Error {
    let outcome = error.outcome();
    let explained = explain(error);
    match outcome {
        WriteOutcome::NotApplied => explained,
        WriteOutcome::Unknown => {
            let text = format!(
                "{explained:#}; the write may have taken effect, so read the data before you \
                 retry"
            );
            RequestError::with_message(&explained, text)
        }
    }
}

fn readable_ca_file(server: &ServerSettings) -> Option<PathBuf> {
    server.ca_file.clone().filter(|path| is_readable(path))
}

/// Returns the server's certificate file, unless it is a self-signed one that cannot be read.
fn pinned_certificate(server: &ServerSettings) -> Option<PathBuf> {
    let path = certificate_file(server)?;
    if server.tls_self_signed && !is_readable(&path) {
        return None;
    }
    Some(path)
}

/// The server's files may be readable only by the server's user.
fn is_readable(path: &Path) -> bool {
    path.is_file() && File::open(path).is_ok()
}

#[cfg(test)]
mod tests {
    use kvstore_client::{Problem, ValidationError};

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

    /// The exhaustive match is a reminder to add every new variant to the test below.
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
        let address =
            |url, token| Client::new(url, token).expect_err("the URL or token is invalid");
        let cases = [
            (address("h:1", None), "write it as http://h:1"),
            (address("ftp://h", None), "only http:// and https:// are supported"),
            (address("http://h?x", None), "write it as http://host:port"),
            (address("http://h", Some("\n")), "use only visible ASCII"),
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
            (rejected(400), "fix the reported problem"),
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
            (rejected(414), "fix the reported problem"),
            (rejected(415), "fix the reported problem"),
            (rejected(421), "KVSTORE_ALLOWED_HOSTS"),
            (rejected(422), "--idempotency-key"),
            (rejected(431), "fix the reported problem"),
            (failed(500), "server's log"),
            (failed(501), "a different storage backend"),
            (failed(503), "try again"),
            (failed(504), "server's log"),
            (failed(507), "free up disk space"),
        ];
        let mut covered = [false; 8];
        for (error, expected) in cases {
            covered[variant_index(&error)] = true;
            let message = format!("{:#}", explain(error.clone()));
            assert!(
                message.contains(expected) && !message.contains(".;"),
                "unexpected message for {error:?}: {message}"
            );
        }
        assert_eq!(covered, [true; 8], "every variant needs a test case");
    }

    #[test]
    fn hint_follows_validation_errors_on_a_separate_line() {
        let fault = ValidationError { pointer: Some("/items/0".into()), detail: "no".into() };
        let problem = Problem { errors: vec![fault], ..*problem(400) };
        let message = explain(ClientError::Refused { problem: problem.into() }).to_string();
        assert!(
            message.ends_with("\n  /items/0: no\nfix the reported problem and try again"),
            "{message}"
        );
    }
}

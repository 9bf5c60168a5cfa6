//! The connection options (`--url`, `--token`, `--timeout` and `--retries`), from which the
//! subcommands create their client.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use kvstore_client::{Client, ClientOptions, HttpsProxy, Retries};
use kvstore_types::{IdempotencyKey, Key, limits};

use super::{hints::explain, local_credentials};
use crate::settings::{self, LocalServer};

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
        settings::check_literal("the server's URL (--url, KVSTORE_URL)", self.url.trim())?;

        let token = self.token();
        if let Some(token) = &token {
            settings::check_token("the token (--token, KVSTORE_TOKEN)", token)?;
        }

        let mut options = ClientOptions {
            token,
            timeout: self.timeout(),
            ca_file: self.ca_file.clone(),
            certificate: None,
            proxy: settings::https_proxy().map(|(url, except)| HttpsProxy::new(&url, &except)),
        };
        if let Some(local) = self.local_server()
            && local.settings.tls.scheme() == "https"
        {
            local_credentials::trust_certificate(&local.settings, &mut options);
        }

        let client = Client::with_options(&self.url, &options).map_err(explain)?;
        let retries = self.retries.map_or(Retries::UntilTimeout, Retries::AtMost);
        Ok(client.with_retries(retries))
    }

    /// Returns `--token`, or else the root token of the local server. An empty token means none.
    fn token(&self) -> Option<String> {
        let token = match &self.token {
            Some(token) => token.clone(),
            None => local_credentials::root_token(&self.local_server()?.settings)?,
        };
        if token.is_empty() { None } else { Some(token) }
    }

    /// Returns the server that the environment configures, if `--url` refers to it.
    fn local_server(&self) -> Option<&'static LocalServer> {
        let url = self.url.trim_end_matches('/').trim_end_matches("/kv-store/v1");
        LocalServer::in_environment().filter(|server| server.url == url)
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

//! The connection to the Redis server of an import, optionally over TLS with the CA certificates
//! from `--ca-file`.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use kvstore_text::ShellSyntax;
use kvstore_tls::{self as tls, TrustSource};
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ErrorKind, FromRedisValue, Pipeline,
    RedisError, Value, aio::MultiplexedConnection, pipe,
};
use tokio::{net::TcpStream, runtime::Runtime, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const UNREACHABLE: &str =
    "cannot connect to Redis; check the URL and the password, and that Redis is running";
const TLS_HINT: &str = "; if this port uses TLS, start the URL with rediss://";
pub(super) const SENTINEL_HINT: &str = "a Sentinel has no keys, so use the address of its master, \
    which the command `SENTINEL MASTERS` shows";

/// A blocking connection, which must not be used from async code.
pub(super) struct RedisConnection {
    connection: MultiplexedConnection,
    /// This is an `Option` only so that `drop` can take ownership of the runtime.
    runtime: Option<Runtime>,
    /// The database that the URL names, if any.
    pub(super) database: Option<u64>,
}

impl RedisConnection {
    pub(super) fn open(url: &str, ca_file: Option<&Path>) -> anyhow::Result<Self> {
        let scheme = url.split_once("://").unwrap_or_default().0;
        ensure!(!scheme.contains("sentinel"), "the URL names a Redis Sentinel; {SENTINEL_HINT}");
        check_credentials(url)?;
        let url = &with_database_in_path(url)?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("failed to start the async runtime")?;
        let (connection, database) = runtime.block_on(connect(url, ca_file))?;

        let database = if names_database(url) { u64::try_from(database).ok() } else { None };
        Ok(Self { connection, runtime: Some(runtime), database })
    }

    /// Returns one reply for each command. The error of a single command is one of the replies.
    pub(super) fn run_all(&mut self, pipeline: &Pipeline) -> anyhow::Result<Vec<Value>> {
        // The library rejects an empty pipeline.
        if pipeline.is_empty() {
            return Ok(Vec::new());
        }

        let replies = self.connection.send_packed_commands(pipeline, 0, pipeline.len());
        let runtime = self.runtime.as_ref().context("the connection to Redis is closed")?;
        runtime.block_on(replies).context("the connection to Redis failed")
    }

    /// Runs one command. The inner error is the message with which Redis rejected it.
    pub(super) fn run<T: FromRedisValue>(
        &mut self,
        command: &Cmd,
    ) -> anyhow::Result<Result<T, String>> {
        let mut replies = self.run_all(pipe().add_command(command.clone()))?;
        Ok(parse_reply(replies.pop()))
    }
}

impl Drop for RedisConnection {
    /// Shuts down the runtime without blocking. If an import fails before it starts, the connection
    /// is dropped in async code, where a blocking shutdown would panic.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Converts a reply, or returns the message of an error reply.
pub(super) fn parse_reply<T: FromRedisValue>(reply: Option<Value>) -> Result<T, String> {
    match reply.ok_or("the reply is missing")? {
        Value::ServerError(error) => {
            Err(format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        value => T::from_redis_value(value).map_err(|_| "the reply has an unexpected form".into()),
    }
}

/// Copies the `db` parameter, which redis-py accepts, into the path. The library reads that
/// parameter only for a Unix socket.
fn with_database_in_path(url: &str) -> anyhow::Result<String> {
    let (address, query_and_fragment) = url.split_once('?').unwrap_or((url, ""));
    let query = query_and_fragment.split('#').next().unwrap_or_default();
    let mut numbers = query.split('&').filter_map(|parameter| parameter.strip_prefix("db="));
    let Some(number) = numbers.next() else { return Ok(url.to_owned()) };

    let tcp_address = address.split_once("://").filter(|(scheme, _)| !scheme.contains("unix"));
    let Some((scheme, host_and_path)) = tcp_address else { return Ok(url.to_owned()) };

    // If the URL also has a path or further `db` parameters, they must name the same database.
    let host_and_path = host_and_path.trim_end_matches('/');
    let (host, path) = host_and_path.split_once('/').unwrap_or((host_and_path, number));
    let is_unambiguous = path == number && numbers.all(|other| other == number);
    ensure!(
        number.parse::<u32>().is_ok() && is_unambiguous,
        "a Redis URL with db= must name one database by its number, as in redis://host:6379?db=1"
    );

    Ok(format!("{scheme}://{host}/{number}?{query_and_fragment}"))
}

/// Returns whether the URL contains a database number. The library treats a missing one as 0.
fn names_database(url: &str) -> bool {
    let url = url.split('#').next().unwrap_or_default();
    let (address, query) = url.split_once('?').unwrap_or((url, ""));

    match address.split_once("://") {
        Some((scheme, rest)) if !scheme.contains("unix") => {
            rest.trim_end_matches('/').contains('/')
        }
        _ => query.split('&').any(|parameter| parameter.starts_with("db=")),
    }
}

/// Connects to Redis and also returns the database number from the URL. For a `rediss://` URL, the
/// server certificate is verified against the system CA certificates and `ca_file`.
async fn connect(
    url: &str,
    ca_file: Option<&Path>,
) -> anyhow::Result<(MultiplexedConnection, i64)> {
    let client = Client::open(url).with_context(|| explain_invalid_url(url))?;
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(Some(RESPONSE_TIMEOUT));
    let info = client.get_connection_info();

    // The library opens every connection except one with verified TLS, which must use `ca_file`.
    let ConnectionAddr::TcpTls { host, port, insecure: false, .. } = info.addr() else {
        let connection = client
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .map_err(|error| {
                let hint = if may_need_tls(&error, info.addr()) { TLS_HINT } else { "" };
                anyhow!("{}{hint}", explain_login_error(&error, info.addr()))
            })?;
        return Ok((connection, info.redis_settings().db()));
    };

    let stream = timeout(CONNECT_TIMEOUT, connect_tls(host, *port, ca_file))
        .await
        .context("the connection timed out")
        .context(UNREACHABLE)??;

    let login = MultiplexedConnection::new_with_config(info.redis_settings(), stream, config);
    let (connection, driver) =
        login.await.map_err(|error| anyhow!(explain_login_error(&error, info.addr())))?;

    // The task exits when the connection closes.
    tokio::spawn(driver);
    Ok((connection, info.redis_settings().db()))
}

fn explain_invalid_url(url: &str) -> String {
    match ShellSyntax::find(url) {
        Some(syntax) => format!("the Redis URL {syntax}; {}", syntax.advice()),
        None => "invalid Redis URL; use the format redis://host:6379, or redis://host:6379/0 for \
                 one database"
            .to_owned(),
    }
}

/// Returns whether a connection without TLS failed although the server neither refused it nor sent
/// an error reply.
fn may_need_tls(error: &RedisError, address: &ConnectionAddr) -> bool {
    let is_plain = matches!(address, ConnectionAddr::Tcp(..));
    let has_no_reply = !error.is_connection_refusal()
        && error.kind() != ErrorKind::AuthenticationFailed
        && error.code().is_none();
    is_plain && has_no_reply
}

fn explain_login_error(error: &RedisError, address: &ConnectionAddr) -> String {
    if error.kind() == ErrorKind::Parse {
        format!("the server at {address} does not speak the Redis protocol; check the port")
    } else if error.is_connection_dropped() && !error.is_connection_refusal() {
        format!("cannot connect to Redis at {address}: {error}; check that this is a Redis port")
    } else if error.to_string().contains("unknown command") {
        format!("the server at {address} may be a proxy or a Sentinel ({error}); {SENTINEL_HINT}")
    } else {
        format!("{UNREACHABLE} at {address}: {error}")
    }
}

async fn connect_tls(
    host: &str,
    port: u16,
    ca_file: Option<&Path>,
) -> anyhow::Result<TlsStream<TcpStream>> {
    let config =
        tls::client_config(ca_file.map_or(TrustSource::System, TrustSource::SystemAndFile))
            .map_err(|reason| anyhow!(reason))?;
    let name = ServerName::try_from(host.to_owned())
        .with_context(|| format!("{host:?} is not a valid server name"))?;

    let stream = TcpStream::connect((host, port)).await.context(UNREACHABLE)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    stream.map_err(|error| match tls::tls_error(&error) {
        Some(tls_error) => anyhow!(tls::explain_error(tls_error, "the Redis server", "--ca-file")),
        None => anyhow!(error).context(UNREACHABLE),
    })
}

/// Rejects a user name or password with an unescaped character that ends the URL's authority,
/// because the URL would then refer to a different host.
fn check_credentials(url: &str) -> anyhow::Result<()> {
    let Some((scheme, rest)) = url.split_once("://") else { return Ok(()) };
    if scheme.contains("unix") {
        return Ok(());
    }

    let login = rest.rsplit_once('@').map_or("", |(login, _)| login);
    let Some(character) = login.chars().find(|character| matches!(character, '/' | '?' | '#'))
    else {
        return Ok(());
    };

    bail!(
        "the URL contains {character} before the @; percent-encode special characters in the \
         password as %23 (#), %2F (/), %3F (?), %40 (@) and %25 (%)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_without_a_number_names_no_database() {
        for url in ["redis://host", "redis://u:p@host:1/", "redis+unix:///run/0?pass=db="] {
            assert!(!names_database(url), "{url}");
        }
        for url in ["redis://host/0", "rediss://host:1/2/#insecure", "unix:///run/r.sock?db=0"] {
            assert!(names_database(url), "{url}");
        }
    }

    #[test]
    fn special_characters_in_a_password_must_be_percent_encoded() {
        for url in ["redis://:a#b/c@127.0.0.1:1", "rediss://ann:a?b@host", "redis://ann/x@host/0"] {
            let message = check_credentials(url).expect_err(url).to_string();
            assert!(
                message.contains("as %23 (#), %2F (/)") && !message.contains("ann"),
                "unexpected message for {url}: {message}"
            );
        }
        for url in [
            "redis://:a%23b@host/0",
            "redis://host/0",
            "redis://:a@b@host",
            "redis+unix:///run/redis.sock?pass=a@b",
            "host",
        ] {
            check_credentials(url).expect(url);
        }
    }
}

//! Opens a connection to Redis, optionally over TLS with the CA certificates from `--ca-file`, and
//! explains why that failed.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow};
use kvstore_tls::{self as tls, TrustSource};
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, ErrorKind, IntoConnectionInfo,
    ProtocolVersion, RedisConnectionInfo, RedisError,
    aio::{AsyncPushSender, MultiplexedConnection},
    cmd,
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const INVALID_URL: &str = "invalid Redis URL; use the format redis://host:6379, or \
    redis://host:6379/0 for one database";
const UNREACHABLE: &str =
    "cannot connect to Redis; check the URL and the password, and that Redis is running";
const TLS_HINT: &str = "; if this port uses TLS, start the URL with rediss://";
pub(crate) const SENTINEL_HINT: &str = "a Sentinel has no keys, so use the address of its master, \
    which the command `SENTINEL MASTERS` shows";

/// The address of a Redis server, and the means to log in.
#[derive(Clone)]
pub(crate) struct RedisLogin {
    pub(crate) url: String,
    pub(crate) password: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
}

/// The receiver of the messages that a server pushes. A connection that has one uses RESP3.
pub(crate) type PushReceiver = Option<Arc<dyn AsyncPushSender>>;

/// Connects to Redis and also returns the database number from the URL. For a `rediss://` URL, the
/// server certificate is verified against the system CA certificates and `ca_file`.
///
/// `password` is used if the URL has none. It may be meant for another server, so it is sent only
/// if the URL names a user or the server asks for it.
pub(super) async fn connect(
    url: &str,
    password: Option<&str>,
    ca_file: Option<&Path>,
    pushes: PushReceiver,
) -> anyhow::Result<(MultiplexedConnection, i64)> {
    let mut info = url.into_connection_info().context(INVALID_URL)?;
    let settings = info.redis_settings().clone();
    let database = settings.db();

    if let Some(password) = password
        && settings.password().is_none()
        && (settings.username().is_some() || asks_for_password(&info, ca_file).await?)
    {
        info = info.set_redis_settings(settings.set_password(password));
    }

    if pushes.is_some() {
        let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        info = info.set_redis_settings(settings);
    }
    Ok((log_in(info, ca_file, pushes).await?, database))
}

async fn asks_for_password(info: &ConnectionInfo, ca_file: Option<&Path>) -> anyhow::Result<bool> {
    // Selecting a database would already need the password.
    let anonymous = info.clone().set_redis_settings(RedisConnectionInfo::default());
    let mut connection = log_in(anonymous, ca_file, None).await?;

    let reply = cmd("PING").exec_async(&mut connection).await;
    Ok(reply.is_err_and(|error| error.code() == Some("NOAUTH")))
}

async fn log_in(
    info: ConnectionInfo,
    ca_file: Option<&Path>,
    pushes: PushReceiver,
) -> anyhow::Result<MultiplexedConnection> {
    let client = Client::open(info).context(INVALID_URL)?;
    let mut config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(Some(RESPONSE_TIMEOUT));
    if let Some(pushes) = pushes {
        config = config.set_push_sender(move |push| pushes.send(push));
    }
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
        return Ok(connection);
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
    Ok(connection)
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

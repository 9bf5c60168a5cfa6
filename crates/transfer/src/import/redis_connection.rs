//! The connection to a Redis whose keys are imported: its URL, and TLS with the certificates of `--ca-file`.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context, anyhow, bail};
use kvstore_tls::{self as tls, TrustSource};
use redis::{AsyncConnectionConfig, Client, ConnectionAddr, aio::MultiplexedConnection};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const UNREACHABLE: &str = "can't reach the Redis; check the URL, its password and that it runs";

/// Connects to the Redis of a URL, and gives the number of its database too. The certificate of a `rediss://` one is trusted by this machine, or is in the file.
pub(super) async fn connect(
    url: &str,
    ca_file: Option<&Path>,
) -> anyhow::Result<(MultiplexedConnection, i64)> {
    check_login(url)?;
    let client =
        Client::open(url).context("the URL names no Redis; write it as redis://host:6379/0")?;
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(Some(RESPONSE_TIMEOUT));
    let info = client.get_connection_info();
    let ConnectionAddr::TcpTls { host, port, insecure: false, .. } = info.addr() else {
        let connection = client
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .context(UNREACHABLE)?;
        return Ok((connection, info.redis_settings().db()));
    };
    let stream = timeout(CONNECT_TIMEOUT, connect_tls(host, *port, ca_file))
        .await
        .context("it took too long")
        .context(UNREACHABLE)??;
    let login = MultiplexedConnection::new_with_config(info.redis_settings(), stream, config);
    let (connection, driver) = login.await.context(UNREACHABLE)?;
    // It ends with the connection.
    tokio::spawn(driver);
    Ok((connection, info.redis_settings().db()))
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
        .with_context(|| format!("{host:?} is no name of a server"))?;
    let stream = TcpStream::connect((host, port)).await.context(UNREACHABLE)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    stream.map_err(|error| match tls::tls_error(&error) {
        Some(tls_error) => anyhow!(tls::explain_error(tls_error, "the Redis", "--ca-file")),
        None => anyhow!(error).context(UNREACHABLE),
    })
}

/// Refuses a user name or password with a sign that ends it before its time. The URL would name another host.
fn check_login(url: &str) -> anyhow::Result<()> {
    let Some((scheme, rest)) = url.split_once("://") else { return Ok(()) };
    let login = rest.rsplit_once('@').map_or("", |(login, _)| login);
    let Some(character) = login
        .chars()
        .find(|character| matches!(character, '/' | '?' | '#'))
        .filter(|_| !scheme.contains("unix"))
    else {
        return Ok(());
    };
    bail!(
        "the URL has a {character} before its @; write signs in the password as %23 (#), %2F (/), %3F (?), %40 (@) and %25 (%)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_a_password_must_be_percent_encoded() {
        for url in ["redis://:a#b/c@127.0.0.1:1", "rediss://ann:a?b@host", "redis://ann/x@host/0"] {
            let message = check_login(url).expect_err(url).to_string();
            assert!(
                message.contains("as %23 (#), %2F (/)") && !message.contains("ann"),
                "{url} said {message}"
            );
        }
        for url in [
            "redis://:a%23b@host/0",
            "redis://host/0",
            "redis://:a@b@host",
            "redis+unix:///run/redis.sock?pass=a@b",
            "host",
        ] {
            check_login(url).expect(url);
        }
    }
}

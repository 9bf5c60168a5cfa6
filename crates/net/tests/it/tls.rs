//! Tests the listener with TLS enabled.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use kvstore_net::ListenerTls;
use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, RootCertStore, ServerConfig, pki_types::PrivateKeyDer},
};

use crate::{HOUR, TestListener, read_until_closed, with_deadline};

/// Returns matching TLS settings for the server and the client.
fn tls_pair(handshake_timeout: Duration) -> (ListenerTls, TlsConnector) {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(signing_key.serialize_der()).unwrap();
    let server = ServerConfig::builder_with_provider(kvstore_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap();
    let server = Arc::new(
        server.with_no_client_auth().with_single_cert(vec![cert.der().clone()], key).unwrap(),
    );
    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(kvstore_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    (
        ListenerTls { config: Arc::new(move || Arc::clone(&server)), handshake_timeout },
        Arc::new(client).into(),
    )
}

async fn connect(connector: &TlsConnector, address: SocketAddr) -> TlsStream<TcpStream> {
    let stream = with_deadline(TcpStream::connect(address)).await.unwrap();
    with_deadline(connector.connect("localhost".try_into().unwrap(), stream)).await.unwrap()
}

async fn assert_response(stream: &mut TlsStream<TcpStream>, line: &str, expected: &str) {
    stream.write_all(line.as_bytes()).await.unwrap();
    let mut read = vec![0; expected.len()];
    with_deadline(stream.read_exact(&mut read)).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&read), expected);
}

#[tokio::test]
async fn tls_connection_gets_close_notify_on_eviction_and_shutdown() {
    let (tls, connector) = tls_pair(HOUR);
    let server = TestListener::start_with(1, HOUR, Some(tls)).await;
    let mut first = connect(&connector, server.address).await;
    assert_response(&mut first, "a\n", "All a\n").await;
    let mut second = connect(&connector, server.address).await;
    assert_response(&mut second, "b\n", "All b\n").await;
    // Without `close_notify` this would be an error.
    assert_eq!(with_deadline(first.read(&mut [0])).await.unwrap(), 0);
    assert_eq!(server.stop().await, 0);
    assert_eq!(with_deadline(second.read(&mut [0])).await.unwrap(), 0);
}

#[tokio::test]
async fn stalled_handshake_blocks_neither_other_clients_nor_shutdown() {
    let (tls, connector) = tls_pair(HOUR);
    let server = TestListener::start_with(1, HOUR, Some(tls)).await;
    let mut silent = with_deadline(TcpStream::connect(server.address)).await.unwrap();
    silent.write_all(&[0x16, 3, 1]).await.unwrap();
    let mut next = connect(&connector, server.address).await;
    assert_response(&mut next, "a\n", "All a\n").await;
    assert_eq!(read_until_closed(silent).await, "", "the stalled handshake was evicted");
    let _silent = with_deadline(TcpStream::connect(server.address)).await.unwrap();
    assert_eq!(server.stop().await, 0, "shutdown does not wait for a handshake");

    let (tls, _) = tls_pair(Duration::from_millis(20));
    let server = TestListener::start_with(1, HOUR, Some(tls)).await;
    assert_eq!(
        read_until_closed(with_deadline(TcpStream::connect(server.address)).await.unwrap()).await,
        "",
        "the handshake timed out"
    );
    server.stop().await;
}

#[tokio::test]
async fn plaintext_client_gets_the_tls_required_response() {
    let server = TestListener::start_with(1, HOUR, Some(tls_pair(HOUR).0)).await;
    for line in ["a\n", "*1\r\n"] {
        let mut plain = with_deadline(TcpStream::connect(server.address)).await.unwrap();
        plain.write_all(line.as_bytes()).await.unwrap();
        assert_eq!(read_until_closed(plain).await, "not without TLS\n", "{line:?}");
    }
    server.stop().await;
}

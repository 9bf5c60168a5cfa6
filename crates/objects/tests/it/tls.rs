//! Tests object storage over TLS.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
};

use kvstore_objects::StorageErrorKind;
use kvstore_testkit::{MockResponse, StorageProxy, TestCa};
use rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

use crate::{
    error_responses::EMPTY_LISTING,
    s3::{kind_and_message, open_store},
};

/// Starts a server that responds to every request with an empty listing, and returns its port.
fn serve(authority: &TestCa) -> u16 {
    let issued = authority.issue(&["127.0.0.1"]).unwrap();
    let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(kvstore_tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap();
    let config =
        Arc::new(config.with_no_client_auth().with_single_cert(vec![certificate], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| drop(respond(stream, &config)))
    });
    port
}

fn respond(stream: TcpStream, config: &Arc<ServerConfig>) -> io::Result<()> {
    let mut stream = BufReader::new(StreamOwned::new(
        ServerConnection::new(Arc::clone(config)).unwrap(),
        stream,
    ));
    while stream.skip_until(b'\n')? > 2 {}
    write!(
        stream.get_mut(),
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{EMPTY_LISTING}",
        EMPTY_LISTING.len()
    )?;
    stream.get_mut().flush()
}

#[tokio::test]
async fn custom_ca_bundle_is_trusted_and_loopback_bypasses_the_proxy() {
    let (authority, other) = (TestCa::new().unwrap(), TestCa::new().unwrap());
    let (port, proxy) =
        (serve(&authority), StorageProxy::mock(|_| MockResponse::new(502, "")).unwrap());
    let mut variables = proxy.variables();
    variables.insert("AWS_ENDPOINT_URL", format!("https://127.0.0.1:{port}").into());
    variables.insert("HTTPS_PROXY", format!("127.0.0.1:{}", proxy.port()).into());

    variables.insert("AWS_CA_BUNDLE", other.file().into());
    let (kind, text) =
        kind_and_message(open_store("s3://bucket", &variables).list_with_delimiter(None).await);
    assert!(
        kind == StorageErrorKind::Misconfigured
            && text.ends_with("provide the CA certificate as AWS_CA_BUNDLE"),
        "{text}"
    );

    variables.insert("AWS_CA_BUNDLE", authority.file().into());
    open_store("s3://bucket", &variables).list_with_delimiter(None).await.unwrap();
    assert!(proxy.requests().is_empty());
}

//! Tests for misbehaving clients: ambiguous framing, unknown hosts, slow senders and readers,
//! overload, and missing tokens.

use std::time::Duration;

use kvstore_api::{ApiOptions, ServeOptions};
use kvstore_service::ServiceLimits;
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;

use crate::support::{ApiTestConfig, ApiTestServer, RawHttpConnection, StoreMode, request, within};

const A: &str = "/kv-store/v1/kv/a/";

/// A chunked body followed by a smuggled request, which must never be executed.
const SMUGGLED: &str = "3\r\nabc\r\n0\r\n\r\nPUT /kv-store/v1/kv/smuggled/ HTTP/1.1\r\nHost: \
    localhost\r\nContent-Length: 1\r\n\r\nx";

/// Sends a request with the given framing headers and returns its status. Asserts that the
/// connection then closes without another response.
async fn send_with_framing(server: &ApiTestServer, preceding_request: &str, headers: &str) -> u16 {
    let mut connection = server.connect().await;
    connection
        .send(
            format!(
                "{preceding_request}PUT {A} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n\
             {SMUGGLED}"
            )
            .as_bytes(),
        )
        .await;
    if !preceding_request.is_empty() {
        assert_eq!(connection.response("GET").await.status, 200);
    }
    let status = connection.response("PUT").await.status;
    let rest = connection.closed().await;
    assert!(
        rest.is_empty(),
        "{headers}: expected no further response, but got {}",
        String::from_utf8_lossy(&rest)
    );
    status
}

#[tokio::test]
async fn ambiguous_framing_is_rejected_and_closes_the_connection() {
    let server = ApiTestServer::start().await;
    for headers in [
        "Content-Length: 3\r\nContent-Length: 4",
        "Content-Length: +3",
        "Content-Length: 3, 4",
        "Content-Length: -1",
        "Content-Length: 0x3",
        "Transfer-Encoding: gzip, chunked",
        "Transfer-Encoding: chunked, gzip",
        "Transfer-Encoding: identity",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding : chunked",
        "Transfer-Encoding: xchunked",
    ] {
        assert_eq!(send_with_framing(&server, "", headers).await, 400, "{headers}");
    }
    assert_eq!(server.list_all().await["count"], 0, "nothing should have been stored");
}

/// RFC 9112, 6.1 requires that `Transfer-Encoding` overrides `Content-Length` and that the
/// connection is closed after the response. The protection against request smuggling depends on
/// hyper doing both.
#[tokio::test]
async fn conflicting_length_headers_cannot_smuggle_a_request() {
    let server = ApiTestServer::start().await;
    let get = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
    for headers in [
        "Content-Length: 3\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 3",
        "transfer-encoding: chunked\r\ncontent-length: 0",
        "Content-Length: 200\r\nTransfer-Encoding: chunked",
    ] {
        for before in ["", get] {
            let status = send_with_framing(&server, before, headers).await;
            assert!(matches!(status, 200 | 201), "{headers}: {status}");
        }
    }
    let stored = server.list_all().await;
    assert_eq!(
        (&stored["count"], &stored["results"][0]["value"]),
        (&1.into(), &"abc".into()),
        "{stored}"
    );
}

#[tokio::test]
async fn malformed_headers_are_rejected() {
    let server = ApiTestServer::start().await;
    for bytes in [
        &b"NONSENSE\r\n\r\n"[..],
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /a b HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nBad Name: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nX: a\0b\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\n folded: x\r\n\r\n",
        b"GET / HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nHost: localhost\r\n\r\n",
    ] {
        let mut connection = server.connect().await;
        connection.send(bytes).await;
        assert_eq!(connection.response("GET").await.status, 400);
        assert!(connection.closed().await.is_empty());
    }
    let many: Vec<(String, String)> =
        (0..70).map(|at| (format!("X-{at}"), "v".to_owned())).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|(name, value)| (&**name, &**value)).collect();
    server.call("GET", "/livez", &many, b"").await.problem(431, "head-too-large");
    let long = "v".repeat(40_000);
    assert_eq!(server.call("GET", "/livez", &[("X-Long", &long)], b"").await.status, 431);
    assert_eq!(server.get(&format!("/{}", "p".repeat(70_000))).await.status, 431);
}

#[tokio::test]
async fn unknown_hosts_are_rejected() {
    let api = ApiOptions {
        allowed_hosts: vec!["kv.example".into()],
        node_url: "http://node1:8000/kv-store/v1".into(),
        ..ApiOptions::default()
    };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    for host in [
        "localhost",
        "localhost:8000",
        "127.0.0.1:9",
        "[::1]:8000",
        "kv.example",
        "KV.EXAMPLE:80",
        "node1:8000",
    ] {
        assert_eq!(
            server.call("GET", "/livez", &[("Host", host)], b"").await.status,
            200,
            "Host: {host}"
        );
    }
    for host in [
        "evil.example",
        "localhost.evil.example",
        "127.0.0.1.nip.io",
        "192.168.0.1",
        "",
        "kv.example.evil",
    ] {
        server.call("PUT", A, &[("Host", host)], b"x").await.problem(421, "wrong-host");
        server
            .call("GET", "/kv-store/v1/health/", &[("Host", host)], b"")
            .await
            .problem(421, "wrong-host");
    }
    server
        .raw(b"GET http://evil.example/livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .await
        .problem(421, "wrong-host");
    assert_eq!(
        server.raw(b"GET /livez HTTP/1.0\r\n\r\n").await.status,
        200,
        "HTTP/1.0 does not require a Host header"
    );
    assert_eq!(server.list_all().await["count"], 0);
}

#[tokio::test]
async fn only_health_and_docs_are_served_without_a_token() {
    let server =
        ApiTestServer::with(ApiTestConfig { token: Some("s3cret"), ..ApiTestConfig::default() })
            .await;
    let documents = [
        "/",
        "/kv-store/schema/",
        "/kv-store/docs/",
        "/kv-store/redoc/",
        "/kv-store/assets/docs.js",
    ];
    for path in ["/livez", "/readyz", "/kv-store/v1/health/"].into_iter().chain(documents) {
        let response = server.get(path).await;
        assert_eq!(response.status, 200, "{path} should not require a token");
        assert!(!response.text().contains("s3cret"), "{path} reveals the token");
    }
    for sent in [
        None,
        Some("s3cret"),
        Some("Bearer "),
        Some("Bearer s3cre"),
        Some("Bearer s3cret1"),
        Some("Basic s3cret"),
        Some("Bearer S3CRET"),
    ] {
        let headers: Vec<_> = sent.iter().map(|sent| ("Authorization", *sent)).collect();
        for (method, path) in [
            ("GET", A),
            ("PUT", A),
            ("GET", "/metrics"),
            ("GET", "/nothing"),
            ("GET", "/kv-store/assets/nothing"),
            ("POST", "/"),
        ] {
            let response = server.call(method, path, &headers, b"").await;
            response.problem(401, "unauthorized");
            assert!(
                response.header("www-authenticate").unwrap().starts_with("Bearer"),
                "{method} {path} with {sent:?}"
            );
        }
    }
    for sent in ["Bearer s3cret", "bearer s3cret"] {
        server.call("GET", A, &[("Authorization", sent)], b"").await.problem(404, "key-not-found");
    }
}

#[tokio::test]
async fn slow_headers_and_idle_connections_time_out() {
    let serve =
        ServeOptions { header_timeout: Duration::from_millis(200), ..ServeOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { serve, ..ApiTestConfig::default() }).await;
    let mut idle = server.connect().await;
    assert!(
        idle.closed().await.is_empty(),
        "an idle connection should be closed without a response"
    );
    // The server shares this thread, so its timer cannot start before the bytes have arrived.
    let mut stream = std::net::TcpStream::connect(server.address).unwrap();
    std::io::Write::write_all(&mut stream, b"GET /livez HTTP/1.1\r\nHost: loc").unwrap();
    stream.set_nonblocking(true).unwrap();
    let mut slow = RawHttpConnection { stream: stream.try_into().unwrap(), buffer: Vec::new() };
    slow.response("GET").await.problem(408, "head-timeout");
    assert!(slow.closed().await.is_empty());
}

#[tokio::test]
async fn slow_body_returns_408_and_releases_its_memory() {
    let api = ApiOptions {
        body_idle_timeout: Duration::from_millis(150),
        body_timeout: Duration::from_millis(600),
        ..ApiOptions::default()
    };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    let mut stalled = server.connect().await;
    stalled.send(b"PUT /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\nabc").await;
    stalled.response("PUT").await.problem(408, "body-timeout");
    assert!(stalled.closed().await.is_empty());
    let mut dripping = server.connect().await;
    dripping
        .send(b"PUT /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\n")
        .await;
    let (mut reading, mut writing) = dripping.stream.into_split();
    let drip = tokio::spawn(async move {
        let mut every = tokio::time::interval(Duration::from_millis(50));
        for _ in 0..1_000 {
            every.tick().await;
            if writing.write_all(b"x").await.is_err() {
                return;
            }
        }
    });
    let mut response = vec![0; 12];
    within(tokio::io::AsyncReadExt::read_exact(&mut reading, &mut response)).await.unwrap();
    assert_eq!(response, b"HTTP/1.1 408", "a body that trickles in indefinitely should time out");
    drip.abort();
    assert_eq!(server.list_all().await["count"], 0);
    assert_eq!(server.budget.used(), 0);
}

#[tokio::test]
async fn interrupted_body_stores_nothing() {
    let server = ApiTestServer::start().await;
    let mut connection = server.connect().await;
    connection.send(b"PUT /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\nabc").await;
    connection.stream.shutdown().await.unwrap();
    connection.closed().await;
    let bad_chunk =
        server.raw(b"PUT /kv-store/v1/kv/a/ HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\nabc\r\n0\r\n\r\n").await;
    bad_chunk.problem(400, "bad-request");
    assert_eq!(server.list_all().await["count"], 0);
    within(async {
        while server.budget.used() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn client_that_stops_reading_is_disconnected() {
    let serve =
        ServeOptions { send_timeout: Duration::from_millis(300), ..ServeOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { serve, ..ApiTestConfig::default() }).await;
    server.call("PUT", A, &[], &vec![b'x'; 15 << 20]).await;
    let mut connection = server.connect().await;
    connection.send(&request("GET", A, &[], b"").repeat(4)).await;
    within(async {
        while server.budget.used() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        while server.budget.used() > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let received = connection.closed().await.len();
    assert!(
        received < 15 << 20,
        "the response should have been cut off, but {received} bytes arrived"
    );
}

#[tokio::test]
async fn too_many_requests_are_shed_but_health_and_metrics_are_not() {
    let limits = ServiceLimits { requests_max: 2, ..ServiceLimits::default() };
    let server = ApiTestServer::with(ApiTestConfig { limits, ..ApiTestConfig::default() }).await;
    let release = CancellationToken::new();
    server.store.set(StoreMode::Waits(release.clone()));
    let mut waiting = Vec::new();
    for _ in 0..2 {
        let mut connection = server.connect().await;
        connection.send(&request("GET", A, &[], b"")).await;
        waiting.push(connection);
    }
    // The first rejection shows that both blocked requests have been admitted.
    let shed = within(async {
        loop {
            let mut connection = server.connect().await;
            connection.send(&request("PUT", A, &[], b"x")).await;
            match tokio::time::timeout(Duration::from_millis(100), connection.response("PUT")).await
            {
                Ok(response) => return response,
                Err(_) => continue,
            }
        }
    })
    .await;
    let problem = shed.problem(503, "overloaded");
    assert_eq!(
        (shed.header("retry-after"), problem["outcome"].as_str()),
        (Some("1"), Some("not_applied"))
    );
    for path in ["/livez", "/metrics", "/kv-store/schema/"] {
        assert_eq!(server.get(path).await.status, 200, "{path} should never be shed");
    }
    server.store.set(StoreMode::Works);
    release.cancel();
    for mut connection in waiting {
        connection.response("GET").await.problem(404, "key-not-found");
    }
}

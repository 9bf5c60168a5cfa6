//! Tests for the connection limit and for shutdown.

use std::time::Duration;

use kvstore_api::{ApiOptions, ConnectionLimit, ServeOptions};
use kvstore_service::ServiceLimits;
use tokio_util::sync::CancellationToken;

use crate::support::{
    ApiTestConfig, ApiTestServer, DEADLINE, RawHttpConnection, StoreMode, request, within,
};

const A: &str = "/kv-store/v1/kv/a/";

async fn with_connections(max_connections: usize) -> ApiTestServer {
    let serve = ServeOptions {
        connections: ConnectionLimit::new(max_connections),
        ..ServeOptions::default()
    };
    ApiTestServer::with(ApiTestConfig { serve, ..ApiTestConfig::default() }).await
}

/// Reads a missing key to show that the connection works.
async fn assert_usable(connection: &mut RawHttpConnection) {
    connection.send(&request("GET", A, &[], b"")).await;
    connection.response("GET").await.problem(404, "key-not-found");
}

/// Without eviction, one client could lock out all others, including supervisors, by holding every
/// connection open.
#[tokio::test]
async fn new_connection_evicts_the_longest_idle_one() {
    let server = with_connections(3).await;
    let [mut first, mut second] = [server.connect().await, server.connect().await];
    assert_usable(&mut first).await;
    assert_usable(&mut second).await;
    assert_usable(&mut first).await;
    let mut slow = server.connect().await;
    slow.send(b"GET /livez HTTP/1.1\r\nHost: loc").await;
    let mut third = server.connect().await;
    assert_usable(&mut third).await;
    assert!(
        second.closed().await.is_empty(),
        "the connection that was idle longest should be evicted"
    );
    assert_usable(&mut first).await;
    assert_usable(&mut third).await;
    let mut fourth = server.connect().await;
    assert_usable(&mut fourth).await;
    assert!(
        slow.closed().await.is_empty(),
        "a connection with incomplete headers should count as idle"
    );
    for connection in [&mut first, &mut third, &mut fourth] {
        assert_usable(connection).await;
    }
}

#[tokio::test]
async fn slow_reader_is_not_evicted_for_a_new_connection() {
    let server = with_connections(2).await;
    let value = vec![b'x'; 15 << 20];
    assert_eq!(server.call("PUT", A, &[("Content-Type", "text/plain")], &value).await.status, 201);
    let mut slow = server.connect().await;
    slow.send(&request("GET", &format!("{A}?raw=true"), &[], b"")).await;
    slow.stream.readable().await.unwrap();
    let mut idle = server.connect().await;
    for _ in 0..3 {
        assert_eq!(server.get("/kv-store/v1/kv/?limit=1&keys_only=true").await.status, 200);
    }
    assert!(idle.closed().await.is_empty());
    assert!(slow.response("GET").await.body == value, "the entire value should arrive");
}

#[tokio::test]
async fn probes_are_served_while_all_connections_are_busy() {
    let server = with_connections(2).await;
    let release = CancellationToken::new();
    server.store.set(StoreMode::Waits(release.clone()));
    let mut busy = Vec::new();
    for _ in 0..2 {
        let before = server.budget.used();
        let mut connection = server.connect().await;
        connection.send(&request("PUT", A, &[], &[b'x'; 100_000])).await;
        within(async {
            while server.budget.used() == before {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
        busy.push(connection);
    }
    let rejected = server.call("PUT", "/kv-store/v1/kv/b/", &[], b"x").await;
    assert_eq!(rejected.problem(503, "overloaded")["outcome"], "not_applied");
    assert_eq!(
        (rejected.header("retry-after"), rejected.header("connection")),
        (Some("1"), Some("close"))
    );
    // Open more idle connections than there are slots reserved for probes.
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(server.connect().await);
    }
    for path in ["/livez", "/readyz", "/kv-store/v1/health/"] {
        let mut probe = server.connect().await;
        probe.send(&request("GET", path, &[], b"")).await;
        let response = probe.response("GET").await;
        assert_eq!(
            (response.status, response.header("connection")),
            (200, Some("close")),
            "{path}: {}",
            response.text()
        );
        assert!(
            probe.closed().await.is_empty(),
            "{path}: the connection should close after one request"
        );
    }
    server.store.set(StoreMode::Works);
    release.cancel();
    for connection in &mut busy {
        assert!(matches!(connection.response("PUT").await.status, 200 | 201));
    }
    within(async { while server.get(A).await.status != 200 {} }).await;
}

/// Without eviction, a client could lock out all others by sending a few bytes per second on every
/// connection.
#[tokio::test]
async fn stalled_uploads_are_evicted_at_the_connection_limit() {
    let api = ApiOptions { body_idle_timeout: 10 * DEADLINE, ..ApiOptions::default() };
    let serve = ServeOptions { connections: ConnectionLimit::new(2), ..ServeOptions::default() };
    let limits = ServiceLimits { requests_max: 1, ..ServiceLimits::default() };
    let server =
        ApiTestServer::with(ApiTestConfig { api, serve, limits, ..ApiTestConfig::default() }).await;
    let mut stalled = Vec::new();
    for _ in 0..2 {
        let mut connection = server.connect().await;
        connection.send(b"PUT /kv-store/v1/kv/b/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\nx").await;
        stalled.push(connection);
    }
    within(async {
        while server.put(A, "x").await.status != 201 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let rejected = stalled[0].response("PUT").await;
    rejected.problem(503, "overloaded");
    assert_eq!(server.list_all().await["count"], 1);
}

#[tokio::test]
async fn shutdown_completes_in_flight_requests() {
    let server = ApiTestServer::start().await;
    let release = CancellationToken::new();
    let mut idle = server.connect().await;
    idle.send(&request("GET", "/livez", &[], b"")).await;
    assert_eq!(idle.response("GET").await.status, 200);
    server.store.set(StoreMode::Waits(release.clone()));
    let mut busy = server.connect().await;
    busy.send(&request("PUT", A, &[], b"x")).await;
    within(async {
        while server.budget.used() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    server.stop();
    assert!(idle.closed().await.is_empty(), "an idle connection should be closed immediately");
    release.cancel();
    let response = busy.response("PUT").await;
    assert_eq!((response.status, response.header("connection")), (201, Some("close")));
    assert_eq!(server.wait_for_exit().await, 0, "no connection should be closed forcibly");
}

#[tokio::test]
async fn shutdown_closes_connections_after_the_drain_timeout() {
    let serve = ServeOptions { drain: Duration::from_millis(100), ..ServeOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { serve, ..ApiTestConfig::default() }).await;
    server.store.set(StoreMode::Waits(CancellationToken::new()));
    let mut busy = server.connect().await;
    busy.send(&request("PUT", A, &[], b"x")).await;
    within(async {
        while server.budget.used() == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    server.stop();
    assert_eq!(server.wait_for_exit().await, 1, "the blocked connection should be closed forcibly");
    assert!(busy.closed().await.is_empty());
}

/// If a proxy keeps idle connections longer than the server does, it may send a write on a
/// connection that is being closed, and its client receives a 502.
#[test]
fn idle_connections_outlive_those_of_proxies() {
    let example = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../examples/nginx/nginx.conf"
    ))
    .unwrap();
    let proxy_timeout = example.lines().find_map(|line| {
        line.trim().strip_prefix("keepalive_timeout ")?.strip_suffix("s;")?.parse().ok()
    });
    let proxy_timeout =
        Duration::from_secs(proxy_timeout.expect("the nginx example should set keepalive_timeout"));
    // 60 s is the default of nginx and of AWS load balancers.
    let longest = proxy_timeout.max(Duration::from_secs(60));
    let idle = ServeOptions::default().header_timeout;
    assert!(
        idle >= longest + Duration::from_secs(15),
        "kvstore closes an idle connection after {idle:?}, a proxy after {longest:?}"
    );
}

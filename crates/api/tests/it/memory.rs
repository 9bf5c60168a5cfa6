//! Tests for the memory budget. It must account for exactly the received request data and the
//! unsent response data, and small requests must still succeed when it is nearly exhausted.

use std::time::Duration;

use futures_util::future::select_all;
use kvstore_api::{ApiOptions, ServeOptions};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{ApiTestConfig, ApiTestServer, RawHttpConnection, request, within};

const A: &str = "/kv-store/v1/kv/a/";
const LARGE: &str = "/kv-store/v1/kv/large/";
const MIB: usize = 1 << 20;

async fn with_budget(budget: usize) -> ApiTestServer {
    ApiTestServer::with(ApiTestConfig { budget: budget as u64, ..ApiTestConfig::default() }).await
}

/// Waits until the budget's usage satisfies `condition`.
async fn wait_for_usage(server: &ApiTestServer, condition: impl Fn(u64) -> bool) {
    within(async {
        while !condition(server.budget.used()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// Starts a PUT that declares a body of `length` bytes but sends only `sent` bytes.
async fn start_upload(
    server: &ApiTestServer,
    path: &str,
    length: usize,
    sent: usize,
) -> RawHttpConnection {
    let mut connection = server.connect().await;
    connection
        .send(
            format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n")
                .as_bytes(),
        )
        .await;
    connection.send(&vec![b'x'; sent]).await;
    connection
}

async fn assert_small_requests_succeed(server: &ApiTestServer) {
    assert!(matches!(server.put(A, "small").await.status, 200 | 201));
    assert_eq!(server.get(A).await.status, 200);
    assert_eq!(server.get("/kv-store/v1/kv/?prefix=a").await.status, 200);
}

#[tokio::test]
async fn multi_read_that_repeats_a_large_key_is_rejected() {
    let server = with_budget(64 * MIB).await;
    server.put(LARGE, &"x".repeat(5 * MIB)).await;
    let body = json!({"keys": vec!["large"; 300]}).to_string();
    let response = server.post_json("/kv-store/v1/read/", &body).await;
    response.problem(413, "too-large");
    assert!(response.text().contains("fewer keys"), "{}", response.text());
    assert!(response.text().contains("--memory-mb"), "{}", response.text());
    assert_eq!(
        server.post_json("/kv-store/v1/read/", r#"{"keys": ["large", "a"]}"#).await.status,
        200
    );
    wait_for_usage(&server, |used| used == 0).await;
}

#[tokio::test]
async fn unread_responses_count_against_the_budget_until_sent() {
    let server = with_budget(32 * MIB).await;
    server.put(LARGE, &"x".repeat(8 * MIB)).await;
    for path in
        [format!("{LARGE}?raw=true"), LARGE.to_owned(), "/kv-store/v1/kv/?prefix=large".to_owned()]
    {
        let mut unread = Vec::new();
        // 8 MiB exceeds the kernel's socket buffer, so each response keeps its reservation.
        for count in 1..=2 {
            let mut connection = server.connect().await;
            connection.send(&request("GET", &path, &[], b"")).await;
            wait_for_usage(&server, |used| used >= (count * 8 * MIB) as u64).await;
            unread.push(connection);
        }
        wait_for_usage(&server, |used| used < (20 * MIB) as u64).await;
        let rejected = server.get(&path).await;
        rejected.problem(503, "overloaded");
        assert_eq!(rejected.header("retry-after"), Some("1"));
        assert_small_requests_succeed(&server).await;
        for mut connection in unread {
            assert!(connection.response("GET").await.body.len() >= 8 * MIB, "{path}");
        }
        wait_for_usage(&server, |used| used == 0).await;
    }
}

#[tokio::test]
async fn pages_of_large_values_shrink_to_fit_the_budget() {
    let server = with_budget(16 * MIB).await;
    for key in 0..6 {
        assert_eq!(
            server.put(&format!("/kv-store/v1/kv/{key}/"), &"x".repeat(MIB)).await.status,
            201
        );
    }
    let (mut cursor, mut found) = (String::new(), 0);
    loop {
        let response = server.get(&format!("/kv-store/v1/kv/?cursor={cursor}")).await;
        assert_eq!(response.status, 200, "{}", response.text());
        assert!(response.body.len() < 3 * MIB, "a page has {} bytes", response.body.len());
        let page = response.json();
        found += page["results"].as_array().unwrap().len();
        match page["next_cursor"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => break,
        }
    }
    assert_eq!(found, 6);
}

#[tokio::test]
async fn declared_content_length_reserves_no_memory() {
    let server = with_budget(2 * MIB).await;
    let mut idle = Vec::new();
    for _ in 0..2 {
        idle.push(start_upload(&server, LARGE, MIB, 0).await);
    }
    assert_eq!(server.put(LARGE, &"x".repeat(MIB)).await.status, 201);
    assert_small_requests_succeed(&server).await;
}

#[tokio::test]
async fn older_upload_succeeds_and_newer_is_rejected_if_memory_is_full() {
    let server = with_budget(2 * MIB).await;
    // Each upload reserves twice the bytes received.
    let mut first = start_upload(&server, LARGE, MIB, MIB / 2).await;
    wait_for_usage(&server, |used| used == MIB as u64).await;
    let mut last = start_upload(&server, A, MIB, MIB / 2 - 1_000).await;
    wait_for_usage(&server, |used| used == (2 * MIB - 2_000) as u64).await;
    assert_eq!(
        server.put("/kv-store/v1/kv/small/", "x").await.status,
        201,
        "memory should remain available for small requests"
    );
    first.send(&vec![b'x'; MIB / 2]).await;
    let rejected = last.response("PUT").await;
    let problem = rejected.problem(503, "overloaded");
    assert_eq!(
        (rejected.header("retry-after"), rejected.header("connection")),
        (Some("1"), Some("close"))
    );
    assert_eq!(problem["outcome"], "not_applied");
    assert_eq!(first.response("PUT").await.status, 201);
    // The body would fit once, but it is counted twice: as the request body and as the stored
    // value.
    start_upload(&server, A, MIB + 1, 0).await.response("PUT").await.problem(413, "too-large");
}

#[tokio::test]
async fn trickling_upload_times_out() {
    let api = ApiOptions { body_idle_timeout: Duration::from_millis(300), ..ApiOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { api, ..ApiTestConfig::default() }).await;
    let (mut reading, mut writing) =
        start_upload(&server, LARGE, MIB, 100_000).await.stream.into_split();
    let trickle = tokio::spawn(async move {
        while writing.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let mut status = [0; 12];
    within(reading.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 408");
    trickle.abort();
}

#[tokio::test]
async fn incomplete_headers_use_a_separate_memory_budget() {
    let server = with_budget(MIB).await;
    let mut incomplete_requests = Vec::new();
    // Connection buffers get one eighth of the budget, plus one eighth of that as headroom. Each of
    // these connections uses 16 KiB, so the tenth does not fit.
    for _ in 0..10 {
        let mut connection = server.connect().await;
        connection
            .send(
                format!("GET /livez HTTP/1.1\r\nHost: localhost\r\nX: {}", "x".repeat(12 << 10))
                    .as_bytes(),
            )
            .await;
        incomplete_requests.push(connection);
    }
    let (rejected, _, _) = within(select_all(
        incomplete_requests.iter_mut().map(|connection| Box::pin(connection.response("GET"))),
    ))
    .await;
    rejected.problem(503, "overloaded");
    assert_eq!(server.budget.used(), 0, "connection buffers should not use the request budget");
    assert_small_requests_succeed(&server).await;
}

#[tokio::test]
async fn server_stops_reading_if_the_client_reads_no_responses() {
    let serve = ServeOptions { send_timeout: Duration::from_secs(60), ..ServeOptions::default() };
    let server = ApiTestServer::with(ApiTestConfig { serve, ..ApiTestConfig::default() }).await;
    let requests = request("HEAD", "/livez", &[], b"").repeat(10_000);
    let mut connection = server.connect().await;
    // The kernel's socket buffers are bounded, so writes must eventually block unless the server
    // buffers without limit.
    let mut sent = 0;
    while sent < 200 * MIB {
        match tokio::time::timeout(Duration::from_secs(1), connection.stream.write(&requests)).await
        {
            Ok(written) => sent += written.unwrap(),
            Err(_) => return,
        }
    }
    panic!("the server accepted {sent} bytes of requests although no response was read");
}

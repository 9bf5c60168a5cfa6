//! The memory budget: what has come and what is not sent yet is in it, and nothing else; small requests go on meanwhile.

use std::time::Duration;

use futures_util::future::select_all;
use kvstore_api::{ApiOptions, ServeOptions};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{Connection, Server, Setup, request, within};

const A: &str = "/kv-store/v1/kv/a/";
const LARGE: &str = "/kv-store/v1/kv/large/";
const MIB: usize = 1 << 20;

async fn with_budget(budget: usize) -> Server {
    Server::with(Setup { budget: budget as u64, ..Setup::default() }).await
}

/// Waits until the budget is used like this.
async fn until(server: &Server, holds: impl Fn(u64) -> bool) {
    within(async {
        while !holds(server.budget.used()) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// Sends the head of a PUT that promises a body of some length, and a part of that.
async fn promise(server: &Server, path: &str, length: usize, sent: usize) -> Connection {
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

async fn small_requests_go_on(server: &Server) {
    assert!(matches!(server.put(A, "small").await.status, 200 | 201));
    assert_eq!(server.get(A).await.status, 200);
    assert_eq!(server.get("/kv-store/v1/kv/?prefix=a").await.status, 200);
}

#[tokio::test]
async fn one_large_key_named_many_times_is_refused_and_not_read_many_times() {
    let server = with_budget(64 * MIB).await;
    server.put(LARGE, &"x".repeat(5 * MIB)).await;
    let body = json!({"keys": vec!["large"; 300]}).to_string();
    let answer = server.post_json("/kv-store/v1/read/", &body).await;
    answer.problem(413, "too-large");
    assert!(answer.text().contains("fewer keys"), "{}", answer.text());
    assert_eq!(
        server.post_json("/kv-store/v1/read/", r#"{"keys": ["large", "a"]}"#).await.status,
        200
    );
    until(&server, |used| used == 0).await;
}

#[tokio::test]
async fn answers_that_nobody_reads_stay_in_the_budget_until_they_are_sent() {
    let server = with_budget(32 * MIB).await;
    server.put(LARGE, &"x".repeat(8 * MIB)).await;
    for path in
        [format!("{LARGE}?raw=true"), LARGE.to_owned(), "/kv-store/v1/kv/?prefix=large".to_owned()]
    {
        let mut unread = Vec::new();
        // 8 MiB are more than the system takes for a socket, so each holds its share.
        for count in 1..=2 {
            let mut connection = server.connect().await;
            connection.send(&request("GET", &path, &[], b"")).await;
            until(&server, |used| used >= (count * 8 * MIB) as u64).await;
            unread.push(connection);
        }
        until(&server, |used| used < (20 * MIB) as u64).await;
        let refused = server.get(&path).await;
        refused.problem(503, "overloaded");
        assert_eq!(refused.header("retry-after"), Some("1"));
        small_requests_go_on(&server).await;
        for mut connection in unread {
            assert!(connection.answer("GET").await.body.len() >= 8 * MIB, "{path}");
        }
        until(&server, |used| used == 0).await;
    }
}

#[tokio::test]
async fn pages_of_large_values_are_cut_to_a_small_budget() {
    let server = with_budget(16 * MIB).await;
    for key in 0..6 {
        assert_eq!(
            server.put(&format!("/kv-store/v1/kv/{key}/"), &"x".repeat(MIB)).await.status,
            201
        );
    }
    let (mut cursor, mut found) = (String::new(), 0);
    loop {
        let answer = server.get(&format!("/kv-store/v1/kv/?cursor={cursor}")).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert!(answer.body.len() < 3 * MIB, "a page has {} bytes", answer.body.len());
        let page = answer.json();
        found += page["results"].as_array().unwrap().len();
        match page["next_cursor"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => break,
        }
    }
    assert_eq!(found, 6);
}

#[tokio::test]
async fn a_length_that_is_only_promised_takes_nothing_from_others() {
    let server = with_budget(2 * MIB).await;
    let mut idle = Vec::new();
    for _ in 0..2 {
        idle.push(promise(&server, LARGE, MIB, 0).await);
    }
    assert_eq!(server.put(LARGE, &"x".repeat(MIB)).await.status, 201);
    small_requests_go_on(&server).await;
}

#[tokio::test]
async fn of_two_half_uploads_the_first_is_stored_and_the_last_told_to_come_back() {
    let server = with_budget(2 * MIB).await;
    // Each takes twice what has come.
    let mut first = promise(&server, LARGE, MIB, MIB / 2).await;
    until(&server, |used| used == MIB as u64).await;
    let mut last = promise(&server, A, MIB, MIB / 2 - 1_000).await;
    until(&server, |used| used == (2 * MIB - 2_000) as u64).await;
    assert_eq!(
        server.put("/kv-store/v1/kv/small/", "x").await.status,
        201,
        "room is kept for small requests"
    );
    first.send(&vec![b'x'; MIB / 2]).await;
    let refused = last.answer("PUT").await;
    let problem = refused.problem(503, "overloaded");
    assert_eq!(
        (refused.header("retry-after"), refused.header("connection")),
        (Some("1"), Some("close"))
    );
    assert_eq!(problem["outcome"], "not_applied");
    assert_eq!(first.answer("PUT").await.status, 201);
    // It would fit once, but not twice: as it arrived, and as the value that is stored.
    promise(&server, A, MIB + 1, 0).await.answer("PUT").await.problem(413, "too-large");
}

#[tokio::test]
async fn an_upload_that_trickles_is_ended() {
    let api = ApiOptions { body_idle_timeout: Duration::from_millis(300), ..ApiOptions::default() };
    let server = Server::with(Setup { api, ..Setup::default() }).await;
    let (mut reading, mut writing) =
        promise(&server, LARGE, MIB, 100_000).await.stream.into_split();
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
async fn heads_that_never_end_have_a_limit_of_their_own() {
    let server = with_budget(MIB).await;
    let mut endless = Vec::new();
    // An eighth of the budget is for buffers, and an eighth on top of that. Each of these takes 16 KiB, so one is too many.
    for _ in 0..10 {
        let mut connection = server.connect().await;
        connection
            .send(
                format!("GET /livez HTTP/1.1\r\nHost: localhost\r\nX: {}", "x".repeat(12 << 10))
                    .as_bytes(),
            )
            .await;
        endless.push(connection);
    }
    let (refused, _, _) =
        within(select_all(endless.iter_mut().map(|connection| Box::pin(connection.answer("GET")))))
            .await;
    refused.problem(503, "overloaded");
    assert_eq!(server.budget.used(), 0, "requests have all of their memory");
    small_requests_go_on(&server).await;
}

#[tokio::test]
async fn requests_of_a_client_that_reads_no_answers_are_not_read() {
    let serve = ServeOptions { send_timeout: Duration::from_secs(60), ..ServeOptions::default() };
    let server = Server::with(Setup { serve, ..Setup::default() }).await;
    let requests = request("HEAD", "/livez", &[], b"").repeat(10_000);
    let mut connection = server.connect().await;
    // What the system holds for both directions is bounded; the server must not add to it without end.
    let mut sent = 0;
    while sent < 200 * MIB {
        match tokio::time::timeout(Duration::from_secs(1), connection.stream.write(&requests)).await
        {
            Ok(written) => sent += written.unwrap(),
            Err(_) => return,
        }
    }
    panic!("the server took {sent} bytes of requests whose answers nobody reads");
}

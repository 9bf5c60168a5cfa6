//! Tests the write outcome that each error reports.

use bytes::Bytes;
use kvstore_client::{Client, ClientError, DeleteOptions, PutOptions, Retries, WriteOutcome};
use kvstore_types::{IdempotencyKey, Key};

use crate::scripted::{ScriptStep, problem, response, serve};

const ENTRY: &str =
    r#"{"key":"k","value":"v","version":1,"revision":7,"created_at":"a","updated_at":"b"}"#;

async fn put_error(step: ScriptStep) -> ClientError {
    let (url, served) = serve(vec![step]).await;
    let client = Client::new(&url, None).expect("an address").with_retries(Retries::KeyedWrites);
    let error = client
        .put(&key(), Bytes::from("v"), &PutOptions::default())
        .await
        .expect_err("the put must fail");
    assert_eq!(
        served.await.expect("served").len(),
        1,
        "a write without an idempotency key was sent again"
    );
    error
}

fn key() -> Key {
    Key::new("k").expect("a key")
}

#[tokio::test]
async fn outcome_is_unknown_unless_the_response_rules_out_the_write() {
    let cases = [
        (problem(503, r#","outcome":"not_applied""#), WriteOutcome::NotApplied),
        (problem(507, r#","outcome":"not_applied""#), WriteOutcome::NotApplied),
        (problem(504, r#","outcome":"unknown""#), WriteOutcome::Unknown),
        (problem(503, ""), WriteOutcome::Unknown),
        (
            response("502 Bad Gateway", &["Content-Type: text/html"], "<h1>proxy</h1>"),
            WriteOutcome::Unknown,
        ),
        (
            response("413 Content Too Large", &["Content-Type: text/html"], "<h1>proxy</h1>"),
            WriteOutcome::NotApplied,
        ),
        (response("302 Found", &["Location: http://127.0.0.1:1/"], ""), WriteOutcome::Unknown),
        (response("200 OK", &[], "hello"), WriteOutcome::Unknown),
        (problem(400, ""), WriteOutcome::NotApplied),
        (ScriptStep::Close, WriteOutcome::Unknown),
    ];
    for (number, (step, expected)) in cases.into_iter().enumerate() {
        let error = put_error(step).await;
        assert_eq!(error.outcome(), expected, "case {number}: {error}");
    }
}

#[tokio::test]
async fn refused_connection_is_not_applied() {
    // A socket that does not listen refuses connections, and keeps other tests off its port.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let url = format!("http://{}", socket.local_addr().expect("an address"));
    let client = Client::new(&url, None).expect("an address");
    let error = client
        .put(&key(), Bytes::new(), &PutOptions::default())
        .await
        .expect_err("no server should be listening");
    assert!(matches!(error, ClientError::Connect { .. }), "{error:?}");
    assert_eq!(error.outcome(), WriteOutcome::NotApplied);
}

#[tokio::test]
async fn response_for_another_key_is_rejected() {
    for header in ["KV-Key: other", "X: y", "KV-Key: k%2F"] {
        let error =
            put_error(response("201 Created", &[header, "Content-Type: application/json"], ENTRY))
                .await;
        assert!(matches!(error, ClientError::BadAnswer(_)), "{header}: {error:?}");
        assert_eq!(error.outcome(), WriteOutcome::Unknown, "{header}");
    }
}

#[tokio::test]
async fn failed_condition_reports_the_current_revision() {
    let step = response(
        "412 X",
        &["ETag: \"9\"", "Content-Type: application/problem+json"],
        r#"{"status":412,"detail":"no"}"#,
    );
    match put_error(step).await {
        ClientError::ConditionFailed { current, .. } => {
            assert_eq!(current.map(|revision| revision.0), Some(9))
        }
        other => panic!("{other:?}"),
    }
}

/// A proxy that rejects a body as too large has not forwarded it, so the write was not applied.
#[tokio::test]
async fn body_rejected_by_a_proxy_is_reported_as_such() {
    let error = put_error(response(
        "413 Request Entity Too Large",
        &["Content-Type: text/html"],
        "<h1>nginx</h1>",
    ))
    .await;
    assert_eq!((error.status(), error.is_retryable()), (Some(413), false), "{error:?}");
    assert_eq!(
        error.to_string(),
        "a proxy in front of the server rejected the request body as too large (HTTP 413)"
    );
}

#[tokio::test]
async fn write_with_idempotency_key_is_retried_until_it_succeeds() {
    let stored = response(
        "201 Created",
        &["KV-Key: k", "Idempotency-Replayed: true", "Content-Type: application/json"],
        ENTRY,
    );
    let (url, served) = serve(vec![
        problem(503, r#","outcome":"not_applied""#),
        ScriptStep::Close,
        problem(504, ""),
        stored,
    ])
    .await;
    let client = Client::new(&url, Some("secret")).expect("an address");
    let idempotency = Some(IdempotencyKey::new("once").expect("a key"));
    let result = client
        .put(&key(), Bytes::from("v"), &PutOptions { idempotency, ..PutOptions::default() })
        .await
        .expect("the last attempt should succeed");
    assert!(result.replayed && result.created, "{result:?}");
    let requests = served.await.expect("served");
    assert_eq!(requests.len(), 4);
    for request in requests {
        assert!(request.contains("idempotency-key: once"), "an attempt without its key: {request}");
        assert!(
            request.contains("authorization: bearer secret"),
            "an attempt without the token: {request}"
        );
    }
}

#[tokio::test]
async fn attempts_are_bounded() {
    let (url, served) = serve(vec![ScriptStep::Close; 5]).await;
    let client = Client::new(&url, None).expect("an address");
    let idempotency = Some(IdempotencyKey::new("once").expect("a key"));
    let error = client
        .delete(&key(), &DeleteOptions { idempotency, ..DeleteOptions::default() })
        .await
        .expect_err("every attempt should fail");
    assert_eq!(error.outcome(), WriteOutcome::Unknown, "{error}");
    assert_eq!(served.await.expect("served").len(), 5);
}

#[tokio::test]
async fn interrupted_attempt_keeps_the_outcome_unknown() {
    let mut steps = vec![ScriptStep::Close];
    steps.extend(vec![problem(503, r#","outcome":"not_applied""#); 4]);
    let (url, served) = serve(steps).await;
    let client = Client::new(&url, None).expect("an address").with_retries(Retries::AtMost(4));
    let idempotency = Some(IdempotencyKey::new("once").expect("a key"));
    let error = client
        .delete(&key(), &DeleteOptions { idempotency, ..DeleteOptions::default() })
        .await
        .expect_err("every attempt should fail");
    assert_eq!(
        error.outcome(),
        WriteOutcome::Unknown,
        "the first attempt may have been applied: {error}"
    );
    assert_eq!(served.await.expect("served").len(), 5);
}

#[tokio::test]
async fn only_key_not_found_problem_means_a_missing_key() {
    let not_found = response(
        "404 X",
        &["Content-Type: application/problem+json"],
        r#"{"type":"urn:kvstore:problem:key-not-found","status":404,"detail":"no such key"}"#,
    );
    let cases = [
        (not_found, true),
        (problem(404, ""), false),
        (response("404 Not Found", &["Content-Type: text/html"], "<h1>"), false),
    ];
    for (number, (step, is_not_found)) in cases.into_iter().enumerate() {
        let (url, served) = serve(vec![step]).await;
        let got = Client::new(&url, None).expect("an address").get(&key()).await;
        assert_eq!(matches!(got, Ok(None)), is_not_found, "case {number}: {got:?}");
        served.await.expect("served");
    }
}

//! Tests which calls are retried, how often, and after what delay.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvstore_client::{Backoff, Client, ClientError, PutOptions, Retries, WriteOutcome};
use kvstore_types::{IdempotencyKey, Key};

use crate::scripted::{ScriptStep, problem, response, serve};

const ENTRY: &str =
    r#"{"key":"k","value":"v","version":1,"revision":7,"created_at":"a","updated_at":"b"}"#;
const NOT_APPLIED: &str = r#","outcome":"not_applied""#;

fn key() -> Key {
    Key::new("k").expect("a key")
}

fn entry() -> ScriptStep {
    response("200 OK", &["KV-Key: k", "Content-Type: application/json"], ENTRY)
}

fn client(url: &str, retries: Retries) -> Client {
    Client::new(url, None).expect("an address").with_retries(retries)
}

#[tokio::test]
async fn read_is_retried_until_it_succeeds() {
    let steps = vec![
        problem(503, ""),
        ScriptStep::Close,
        problem(502, ""),
        problem(504, ""),
        ScriptStep::Close,
        entry(),
    ];
    let (url, _served) = serve(steps).await;
    assert!(
        client(&url, Retries::UntilTimeout)
            .get(&key())
            .await
            .expect("the last attempt should succeed")
            .is_some()
    );
}

#[tokio::test]
async fn write_without_idempotency_key_is_retried_only_if_not_applied() {
    let (url, served) =
        serve(vec![problem(429, ""), problem(503, NOT_APPLIED), problem(504, ""), entry()]).await;
    let error = client(&url, Retries::UntilTimeout)
        .put(&key(), Bytes::new(), &PutOptions::default())
        .await
        .expect_err("the outcome should be unknown");
    assert_eq!(error.status(), Some(504));
    served.abort();
}

#[tokio::test]
async fn retry_limit_is_enforced_and_does_not_count_429() {
    let limited = response("429 Too Many Requests", &["Content-Type: text/html"], "<h1>nginx</h1>");
    for (retries, status) in
        [(Retries::AtMost(0), 429), (Retries::KeyedWrites, 429), (Retries::AtMost(1), 503)]
    {
        let (url, served) = serve(vec![
            limited.clone(),
            limited.clone(),
            problem(502, ""),
            problem(503, ""),
            entry(),
        ])
        .await;
        assert_eq!(
            client(&url, retries)
                .get(&key())
                .await
                .expect_err("the retries should run out")
                .status(),
            Some(status),
            "{retries:?}"
        );
        served.abort();
    }
}

#[tokio::test]
async fn retry_after_is_honored_unless_it_exceeds_the_timeout() {
    let dates =
        ["Date: Sun, 22 Nov 2026 21:00:00 GMT", "Retry-After: Sun, 22 Nov 2026 22:00:00 GMT"];
    let (url, _served) =
        serve(vec![response("429 X", &["Retry-After: 1"], ""), response("503 X", &dates, "")])
            .await;
    let started = Instant::now();
    let error = client(&url, Retries::UntilTimeout)
        .get(&key())
        .await
        .expect_err("a one-hour Retry-After exceeds the timeout");
    assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());
    assert_eq!(error.retry_after(), Some(Duration::from_secs(3_600)));
}

#[tokio::test]
async fn outcome_stays_unknown_if_the_retry_is_refused_early() {
    let idempotency = Some(IdempotencyKey::new("once").expect("a key"));
    let options = PutOptions { idempotency, ..PutOptions::default() };
    for status in [401, 403, 408, 507] {
        let (url, _served) = serve(vec![ScriptStep::Close, problem(status, NOT_APPLIED)]).await;
        let result = client(&url, Retries::UntilTimeout).put(&key(), Bytes::new(), &options).await;
        assert_eq!(result.expect_err("a refusal").outcome(), WriteOutcome::Unknown, "{status}");
    }
}

#[test]
fn backoff_grows_has_jitter_and_is_never_zero() {
    let error = ClientError::Connect { url: String::new(), reason: String::new() };
    let mut backoff = Backoff::default();
    let pauses: Vec<_> = (0..100).map(|_| backoff.after(&error).as_millis()).collect();
    assert!(
        (50..=100).contains(&pauses[0])
            && pauses[6..].iter().all(|pause| (1_000..=2_000).contains(pause)),
        "{pauses:?}"
    );
    assert!(pauses[6..].iter().any(|pause| *pause != pauses[6]), "{pauses:?}");
}

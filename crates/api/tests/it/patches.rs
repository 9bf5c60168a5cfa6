//! Tests for `PATCH`: merge patches, increments, and TTLs.

use serde_json::json;

use crate::support::{ApiTestServer, TestResponse};

const A: &str = "/kv-store/v1/kv/a/";
const MERGE: (&str, &str) = ("Content-Type", "application/merge-patch+json");
const JSON: (&str, &str) = ("Content-Type", "application/json");

async fn patch(server: &ApiTestServer, headers: &[(&str, &str)], body: &str) -> TestResponse {
    server.call("PATCH", A, headers, body.as_bytes()).await
}

#[tokio::test]
async fn merge_changes_fields_and_preserves_number_precision() {
    let server = ApiTestServer::start().await;
    patch(&server, &[MERGE], "{}").await.problem(404, "key-not-found");
    server.put_json(A, r#"{"value": {"name": "Ada", "pi": 3.140, "old": 1}, "ttl": 60}"#).await;
    let before = server.get(A).await.json();
    let patched = patch(&server, &[MERGE], r#"{"name": "Grace", "old": null, "new": [1]}"#).await;
    assert_eq!(patched.status, 200, "{}", patched.text());
    assert!(
        patched.text().contains(r#""value":{"name":"Grace","pi":3.140,"new":[1]}"#),
        "{}",
        patched.text()
    );
    let after = patched.json();
    assert_eq!(
        (&after["version"], &after["expires_at"]),
        (&json!(2), &before["expires_at"]),
        "the expiry should be exactly the same"
    );
    assert_eq!(server.get(A).await.json(), after);
    let wrapped = patch(&server, &[JSON], r#"{"merge": {"new": null, "name": "Ada"}}"#).await;
    assert!(wrapped.text().contains(r#""value":{"name":"Ada","pi":3.140}"#), "{}", wrapped.text());
    server.put_json(A, r#"{"value": "text"}"#).await;
    patch(&server, &[MERGE], "{}").await.problem(409, "patch-does-not-fit");
}

#[tokio::test]
async fn increment_starts_at_zero_and_requires_an_integer() {
    let server = ApiTestServer::start().await;
    let first = patch(&server, &[JSON], r#"{"increment": 5}"#).await;
    assert_eq!(
        (first.status, &first.json()["value"], first.header("location")),
        (201, &json!(5), Some(A))
    );
    assert_eq!(patch(&server, &[JSON], r#"{"increment": -7}"#).await.json()["value"], -2);
    server.put_json(A, r#"{"value": 9223372036854775807}"#).await;
    patch(&server, &[JSON], r#"{"increment": 1}"#).await.problem(409, "patch-does-not-fit");
    server.put_json(A, r#"{"value": "five"}"#).await;
    patch(&server, &[JSON], r#"{"increment": 1}"#).await.problem(409, "patch-does-not-fit");
    assert_eq!(
        server.get(A).await.json()["version"],
        4,
        "a rejected patch should not change the entry"
    );
}

/// Redis clients store their counters as strings.
#[tokio::test]
async fn incremented_string_remains_a_string() {
    let server = ApiTestServer::start().await;
    server.put_json(A, r#"{"value": "5"}"#).await;
    let once = [JSON, ("Idempotency-Key", "once")];
    let counted = patch(&server, &once, r#"{"increment": 1}"#).await.json();
    assert_eq!((&counted["value"], counted.get("content_type")), (&json!("6"), None), "{counted}");
    assert_eq!(
        patch(&server, &once, r#"{"increment": 1}"#).await.json(),
        counted,
        "the replay should match the first response"
    );
    server.call("PUT", A, &[("Content-Type", "text/plain")], b"41").await;
    let counted = patch(&server, &[JSON], r#"{"increment": 1}"#).await.json();
    assert_eq!(
        (&counted["value"], &counted["content_type"]),
        (&json!("42"), &json!("text/plain")),
        "{counted}"
    );
}

#[tokio::test]
async fn initial_ttl_applies_once_and_ttl_always_applies() {
    let server = ApiTestServer::start().await;
    let first = patch(&server, &[JSON], r#"{"increment": 1, "initial_ttl": 60}"#).await.json();
    let second = patch(&server, &[JSON], r#"{"increment": 1, "initial_ttl": 3600}"#).await.json();
    assert!(first["expires_at"].is_string(), "{first}");
    assert_eq!(
        (&second["value"], &second["expires_at"]),
        (&json!(2), &first["expires_at"]),
        "only the first increment should set the TTL"
    );
    let renewed = patch(&server, &[JSON], r#"{"increment": 1, "ttl": 3600}"#).await.json();
    assert!(renewed["expires_at"].as_str() > second["expires_at"].as_str(), "{renewed}");
    server.put_json(A, r#"{"value": {"page": 1}}"#).await;
    let session = patch(&server, &[JSON], r#"{"merge": {"page": 2}, "ttl": 1800}"#).await.json();
    assert!(session["value"]["page"] == 2 && session["expires_at"].is_string(), "{session}");
    assert_eq!(
        patch(&server, &[JSON], r#"{"merge": {"page": 3}, "ttl": null}"#)
            .await
            .json()
            .get("expires_at"),
        None
    );
}

#[tokio::test]
async fn put_with_ttl_keep_retains_the_expiry() {
    let server = ApiTestServer::start().await;
    server.put_json(A, r#"{"value": "new", "ttl": "keep"}"#).await;
    assert_eq!(
        server.get(A).await.json().get("expires_at"),
        None,
        "a new key has no expiry to keep"
    );
    server.put_json(A, r#"{"value": 1, "ttl": 600}"#).await;
    let expires_at = server.get(A).await.json()["expires_at"].clone();
    let kept = server.call("PUT", A, &[JSON], br#"{"value": 2, "ttl": "keep"}"#).await.json();
    assert_eq!((&kept["value"], &kept["expires_at"]), (&json!(2), &expires_at));
    let raw = server
        .call("PUT", &format!("{A}?ttl=keep"), &[("Content-Type", "text/plain")], b"3")
        .await
        .json();
    assert_eq!((&raw["value"], &raw["expires_at"]), (&json!("3"), &expires_at));
    let items = r#"{"items": [{"key": "a", "value": 4, "ttl": "keep"}, {"key": "b", "value": 5, "ttl": 9}]}"#;
    assert_eq!(
        server.post_json("/kv-store/v1/kv/batch/", items).await.json()[0]["expires_at"],
        expires_at
    );
    server
        .call("PUT", A, &[JSON], br#"{"value": 1, "ttl": "forever"}"#)
        .await
        .problem(400, "bad-body");
    server.call("PUT", &format!("{A}?ttl=forever"), &[], b"1").await.problem(400, "bad-query");
}

/// No increment may be rejected or lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_increments_are_all_applied() {
    let server = ApiTestServer::start().await;
    let responses = futures_util::future::join_all(
        (0..64).map(|_| patch(&server, &[JSON], r#"{"increment": 1}"#)),
    )
    .await;
    let mut numbers: Vec<_> = responses
        .iter()
        .map(|response| {
            response.json()["value"].as_i64().unwrap_or_else(|| panic!("{}", response.text()))
        })
        .collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=64).collect::<Vec<_>>());
}

#[tokio::test]
async fn ttl_patch_does_not_change_the_value() {
    let server = ApiTestServer::start().await;
    patch(&server, &[JSON], r#"{"ttl": 5}"#).await.problem(404, "key-not-found");
    server.call("PUT", A, &[("Content-Type", "image/png")], &[0xff, 0]).await;
    let patched = patch(&server, &[JSON], r#"{"ttl": 3600}"#).await.json();
    assert_eq!(
        (&patched["value"], &patched["content_type"]),
        (&json!("/wA="), &json!("image/png"))
    );
    assert!(patched["expires_at"].is_string());
    assert_eq!(patch(&server, &[JSON], r#"{"ttl": null}"#).await.json().get("expires_at"), None);
}

#[tokio::test]
async fn idempotent_retry_replays_the_original_response() {
    let server = ApiTestServer::start().await;
    let once = |key| [JSON, ("Idempotency-Key", key)];
    let first = patch(&server, &once("count"), r#"{"increment": 2}"#).await;
    patch(&server, &[JSON], r#"{"increment": 40}"#).await;
    let again = patch(&server, &once("count"), r#"{"increment": 2}"#).await;
    assert_eq!(
        (again.status, again.json()),
        (first.status, first.json()),
        "the replay should contain the original result"
    );
    assert_eq!(again.header("idempotency-replayed"), Some("true"));
    assert_eq!(
        server.get(A).await.json()["value"],
        42,
        "the increment should be applied only once"
    );
    patch(&server, &once("count"), r#"{"increment": 3}"#)
        .await
        .problem(422, "idempotency-mismatch");

    server.put_json(A, r#"{"value": {"a": 1}}"#).await;
    let etag = server.get(A).await.header("etag").unwrap().to_owned();
    let merge = [MERGE, ("Idempotency-Key", "merge"), ("If-Match", &*etag)];
    let first = patch(&server, &merge, r#"{"b": 2}"#).await;
    let again = patch(&server, &merge, r#"{"b": 2}"#).await;
    assert_eq!(
        (again.status, again.header("etag")),
        (200, first.header("etag")),
        "a replay should not evaluate the condition again"
    );
    assert_eq!(
        again.json().get("value"),
        None,
        "a replay should omit the value because it may have changed"
    );
}

#[tokio::test]
async fn invalid_patches_are_rejected() {
    let server = ApiTestServer::start().await;
    server.put_json(A, r#"{"value": 1}"#).await;
    for media in ["text/plain", "application/json-patch+json"] {
        let rejected = patch(&server, &[("Content-Type", media)], "{}").await;
        rejected.problem(415, "unsupported-media-type");
        assert!(
            rejected
                .header("accept-patch")
                .is_some_and(|accepted| accepted.contains("merge-patch"))
        );
    }
    for body in [
        "{}",
        r#"{"increment": 1, "merge": {}}"#,
        r#"{"increment": 1, "ttl": 1, "initial_ttl": 1}"#,
        r#"{"increment": 1, "initial_ttl": null}"#,
        r#"{"increment": 1, "ttl": "keep"}"#,
        r#"{"merge": {}, "initial_ttl": 1}"#,
        r#"{"ttl": 1, "initial_ttl": 1}"#,
        r#"{"increment": 1.5}"#,
        r#"{"increment": "1"}"#,
        r#"{"ttl": 0}"#,
        r#"{"name": "Ada"}"#,
        r#"{"merge": []}"#,
        r#"{"merge": {"a": 1, "a": 2}}"#,
    ] {
        patch(&server, &[JSON], body).await.problem(400, "bad-body");
    }
    patch(&server, &[MERGE], r#"{"a": 1, "a": 2}"#).await.problem(400, "bad-json");
    // A JSON Patch that is sent with the wrong media type must not replace the value.
    for body in [r#" [{"op": "remove", "path": "/a"}]"#, "null", "2"] {
        patch(&server, &[MERGE], body).await.problem(400, "bad-body");
    }
    patch(&server, &[JSON, ("If-Match", "\"999\"")], r#"{"increment": 1}"#)
        .await
        .problem(412, "precondition-failed");
    patch(&server, &[JSON, ("If-None-Match", "*")], r#"{"increment": 1}"#)
        .await
        .problem(412, "precondition-failed");
    assert_eq!(server.get(A).await.json()["version"], 1);
}

#[tokio::test]
async fn minimal_response_omits_the_value() {
    let server = ApiTestServer::start().await;
    let minimal = [JSON, ("Prefer", "return=minimal")];
    let put = server.call("PUT", A, &minimal, br#"{"value": {"n": 1}, "ttl": 60}"#).await;
    let patched = patch(&server, &minimal, r#"{"merge": {"n": 2}}"#).await;
    for (response, status, version) in [(put, 201, 1), (patched, 200, 2)] {
        assert_eq!(
            (response.status, response.header("preference-applied")),
            (status, Some("return=minimal"))
        );
        let entry = response.json();
        assert_eq!(
            (entry.get("value"), &entry["version"], &entry["content_type"]),
            (None, &json!(version), &json!("application/json"))
        );
        assert!(entry["expires_at"].is_string() && response.header("etag").is_some(), "{entry}");
    }
    let full = server
        .call("PUT", A, &[JSON, ("Prefer", "return=representation")], br#"{"value": 3}"#)
        .await;
    assert_eq!((full.header("preference-applied"), &full.json()["value"]), (None, &json!(3)));
}

#[tokio::test]
async fn response_headers_name_the_key_and_its_revision() {
    let server = ApiTestServer::start().await;
    let patched = patch(&server, &[JSON], r#"{"increment": 1}"#).await;
    let etag = format!("\"{}\"", patched.json()["revision"]);
    for (name, value) in [("kv-key", "a"), ("etag", &etag), ("cache-control", "no-cache")] {
        assert_eq!(patched.header(name), Some(value), "{name}");
    }
}

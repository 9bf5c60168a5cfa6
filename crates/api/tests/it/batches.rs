//! Tests for batch requests.

use serde_json::{Value, json};

use crate::support::ApiTestServer;

const BATCH: &str = "/kv-store/v1/kv/batch/";

#[tokio::test]
async fn batch_stores_all_items_and_returns_them_in_order() {
    let server = ApiTestServer::start().await;
    let body = json!({"items": [
        {"key": "b", "value": "2", "ttl": 10},
        {"key": "a", "value": "AP8=", "encoding": "base64"},
        {"key": "c", "value": "", "if_none_match": "*"},
    ]});
    let response = server.post_json(BATCH, &body.to_string()).await;
    assert_eq!(
        (response.status, response.header("cache-control")),
        (200, Some("no-store")),
        "{}",
        response.text()
    );
    let entries = response.json();
    let keys: Vec<_> =
        entries.as_array().unwrap().iter().map(|entry| entry["key"].as_str().unwrap()).collect();
    assert_eq!(keys, ["b", "a", "c"]);
    assert_eq!(entries[0]["expires_at"], "2026-11-22T21:00:10.000000Z");
    assert_eq!(entries[1]["encoding"], "base64");
    assert_eq!(entries[0]["revision"], entries[2]["revision"]);
    assert_eq!(server.get("/kv-store/v1/kv/c/").await.json(), entries[2]);
    for path in ["/kv-store/v1/kv/batch", BATCH] {
        let minimal = server
            .call(
                "POST",
                path,
                &[("Prefer", "respond-async, Return=minimal")],
                body.to_string().replace("if_none_match", "if_match").as_bytes(),
            )
            .await;
        assert_eq!(
            minimal.json()["count"],
            3,
            "a body without a media type should be parsed as JSON: {}",
            minimal.text()
        );
        assert!(minimal.json()["revision"].is_u64());
        assert_eq!(minimal.header("preference-applied"), Some("return=minimal"));
    }
}

#[tokio::test]
async fn item_conditions_accept_revisions_and_etags() {
    let server = ApiTestServer::start().await;
    for to_condition in [
        |revision: u64| json!(revision),
        |revision| json!(format!("\"{revision}\"")),
        |revision| json!(format!("{revision}")),
        |revision| json!(format!("\"{revision}-raw\"")),
        |_| json!("*"),
    ] {
        let revision =
            server.put("/kv-store/v1/kv/a/", "x").await.json()["revision"].as_u64().unwrap();
        let body =
            json!({"items": [{"key": "a", "value": "y", "if_match": to_condition(revision)}]})
                .to_string();
        assert_eq!(server.post_json(BATCH, &body).await.status, 200, "{body}");
    }
    let before = server.list_all().await;
    let body = json!({"items": [
        {"key": "new", "value": "1"},
        {"key": "a", "value": "1", "if_match": 1},
        {"key": "none", "value": "1", "if_match": "*"},
        {"key": "a2", "value": "1", "if_none_match": "*"},
    ]});
    let response = server.post_json(BATCH, &body.to_string()).await;
    response.problem(412, "precondition-failed");
    assert_eq!(response.pointers(), ["/items/1", "/items/2"]);
    let details = response.json()["errors"].clone();
    assert!(
        details[0]["detail"]
            .as_str()
            .unwrap()
            .contains(&before["results"][0]["revision"].to_string()),
        "{details}"
    );
    assert_eq!(server.list_all().await, before);
}

#[tokio::test]
async fn batch_with_idempotency_key_is_applied_once() {
    let server = ApiTestServer::start().await;
    let headers = [("Idempotency-Key", "b-1"), ("Content-Type", "application/json")];
    let body = br#"{"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2"}]}"#;
    let reformatted = br#"{"items":[{"value":"\u0031","key":"a"},{"key":"b","value":"2"}]}"#;
    let first = server.call("POST", BATCH, &headers, body).await;
    let second = server.call("POST", BATCH, &headers, reformatted).await;
    assert_eq!((second.status, second.json()), (200, first.json()), "{}", second.text());
    assert_eq!(second.header("idempotency-replayed"), Some("true"));
    let other = br#"{"items": [{"key": "a", "value": "1"}]}"#;
    server.call("POST", BATCH, &headers, other).await.problem(422, "idempotency-mismatch");
}

#[tokio::test]
async fn invalid_batch_reports_every_error_and_writes_nothing() {
    let server = ApiTestServer::start().await;
    server.put("/kv-store/v1/kv/kept/", "x").await;
    let before = server.list_all().await;
    let body = r#"{"items": [
        {"key": "ok", "value": "1"},
        {"key": "", "value": "1"},
        {"key": "b", "value": {"a": 1, "a": 2}},
        {"key": "c", "value": "1", "ttl": 0},
        {"key": "d", "value": "1", "ttl": 1.5},
        {"key": "e", "value": "1", "ttl": null},
        {"key": "f", "value": "%%", "encoding": "base64"},
        {"key": "g", "value": "1", "encoding": "hex"},
        {"value": "1"},
        {"key": "h"},
        {"key": "i", "value": "1", "extra": 1},
        {"key": "j", "value": "1", "value": "2"},
        {"key": "k", "value": "1", "if_match": 1, "if_none_match": "*"},
        {"key": "l", "value": "1", "if_match": "x"},
        {"key": "m", "value": "1", "if_none_match": "\"1\""},
        "text",
        {"key": "n\u0000", "value": "1"},
        {"key": "ok", "value": "1"},
        {"key": "o", "value": "1", "if_match": true}
    ]}"#;
    let response = server.post_json(BATCH, body).await;
    let problem = response.problem(400, "bad-body");
    let expected = [
        "/items/1/key",
        "/items/2/value",
        "/items/3/ttl",
        "/items/4/ttl",
        "/items/5/ttl",
        "/items/6/value",
        "/items/7/encoding",
        "/items/8/key",
        "/items/9",
        "/items/10/extra",
        "/items/11/value",
        "/items/12/if_none_match",
        "/items/13/if_match",
        "/items/14/if_none_match",
        "/items/15",
        "/items/16/key",
        "/items/17/key",
        "/items/18/if_match",
    ];
    let mut found = response.pointers();
    found.sort();
    let mut expected: Vec<_> = expected.into();
    expected.sort_unstable();
    assert_eq!(found, expected, "{problem:#}");
    let duplicate = problem["errors"]
        .as_array()
        .unwrap()
        .iter()
        .find(|error| error["pointer"] == "/items/17/key")
        .unwrap();
    let detail = duplicate["detail"].as_str().unwrap();
    assert!(
        detail.contains("\"ok\"") && detail.contains("/items/0"),
        "the error should name the key and both positions: {detail}"
    );
    assert_eq!(server.list_all().await, before);
}

#[tokio::test]
async fn batch_size_is_limited() {
    let server = ApiTestServer::start().await;
    let batch_of = |count: usize| {
        json!({"items": (0..count).map(|at| json!({"key": format!("k{at:05}"), "value": "v"})).collect::<Vec<_>>()}).to_string()
    };
    server.post_json(BATCH, &batch_of(0)).await.problem(400, "bad-body");
    let long = server.post_json(BATCH, &batch_of(10_001)).await;
    long.problem(400, "bad-body");
    assert_eq!(long.pointers(), ["/items"]);
    assert!(long.text().contains("10001") && long.text().contains("10000"), "{}", long.text());
    let millions = format!("{{\"items\": [{}{{}}]}}", "{},".repeat(1_000_000));
    server.post_json(BATCH, &millions).await.problem(400, "bad-body");
    let mut last_is_bad: Value = serde_json::from_str(&batch_of(10_000)).unwrap();
    last_is_bad["items"][9_999]["ttl"] = json!(-1);
    let response = server.post_json(BATCH, &last_is_bad.to_string()).await;
    response.problem(400, "bad-body");
    assert_eq!(response.pointers(), ["/items/9999/ttl"]);
    let all_bad = batch_of(10_000).replace("\"v\"", r#"{"a": 1, "a": 2}"#);
    let response = server.post_json(BATCH, &all_bad).await;
    let problem = response.problem(400, "bad-body");
    assert_eq!(response.pointers().len(), 100, "the number of listed errors should be limited");
    assert!(problem["detail"].as_str().unwrap().contains("10000 validation errors"), "{problem}");
    assert_eq!(server.list_all().await["count"], 0, "nothing should have been written");
    let response = server.post_json(BATCH, &batch_of(10_000)).await;
    assert_eq!((response.status, response.json().as_array().map(Vec::len)), (200, Some(10_000)));
    assert_eq!(server.list_all().await["count"], 10_000);
}

#[tokio::test]
async fn batch_rejects_conditional_headers_and_non_json_bodies() {
    let server = ApiTestServer::start().await;
    let body = br#"{"items": [{"key": "a", "value": "1"}]}"#;
    for name in [
        "If-Match",
        "If-None-Match",
        "If-Modified-Since",
        "If-Unmodified-Since",
        "If-Range",
        "If-X",
    ] {
        server
            .call("POST", BATCH, &[(name, "*"), ("Content-Type", "application/json")], body)
            .await
            .problem(400, "bad-condition");
    }
    for media in ["text/plain", "application/octet-stream", "application/xml"] {
        server
            .call("POST", BATCH, &[("Content-Type", media)], body)
            .await
            .problem(415, "unsupported-media-type");
    }
    server
        .call("POST", BATCH, &[("Content-Encoding", "gzip")], body)
        .await
        .problem(415, "unsupported-media-type");
    server
        .post_json("/kv-store/v1/kv/batch/?limit=1", r#"{"items": []}"#)
        .await
        .problem(400, "bad-query");
    assert_eq!(server.list_all().await["count"], 0);
    assert_eq!(
        server
            .call("POST", BATCH, &[("Content-Type", "application/x-www-form-urlencoded")], body)
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn batch_supports_puts_deletes_and_checks() {
    let server = ApiTestServer::start().await;
    server.put("/kv-store/v1/kv/old/", "1").await;
    let lock = server.put("/kv-store/v1/kv/lock/", "mine").await.json();
    let batch = |revision: &serde_json::Value| {
        json!({ "items": [
            { "key": "new", "value": { "a": 1 } }, { "key": "old", "delete": true }, { "key": "none", "delete": true },
            { "key": "lock", "check": true, "if_match": revision },
        ] })
    };
    let results = server
        .post_json("/kv-store/v1/kv/batch/", &batch(&lock["revision"]).to_string())
        .await
        .json();
    assert_eq!(results[0]["value"], json!({ "a": 1 }), "{results}");
    let others = [
        json!({ "key": "old", "deleted": true }),
        json!({ "key": "none", "deleted": false }),
        json!({ "key": "lock", "checked": true }),
    ];
    assert_eq!(results.as_array().unwrap()[1..], others);
    assert_eq!(
        server.get("/kv-store/v1/kv/lock/").await.json(),
        lock,
        "a check should not change the entry"
    );
    let rejected = server.post_json("/kv-store/v1/kv/batch/", &batch(&json!(1)).to_string()).await;
    rejected.problem(412, "precondition-failed");
    assert_eq!(rejected.pointers(), ["/items/3"]);

    let no_op = r#"{"items": [{"key": "none", "delete": true}]}"#;
    let headers = [("Content-Type", "application/json"), ("Prefer", "return=minimal")];
    assert_eq!(
        server.call("POST", "/kv-store/v1/kv/batch/", &headers, no_op.as_bytes()).await.json(),
        json!({ "count": 1 })
    );
}

#[tokio::test]
async fn item_must_have_exactly_one_operation() {
    let server = ApiTestServer::start().await;
    for (item, pointer) in [
        (r#"{"key": "a"}"#, "/items/0"),
        (r#"{"key": "a", "value": "1", "delete": true}"#, "/items/0"),
        (r#"{"key": "a", "delete": false}"#, "/items/0"),
        (r#"{"key": "a", "delete": true, "check": true, "if_match": "*"}"#, "/items/0"),
        (r#"{"key": "a", "check": true}"#, "/items/0/check"),
        (r#"{"key": "a", "delete": true, "ttl": 5}"#, "/items/0/ttl"),
        (
            r#"{"key": "a", "check": true, "if_match": "*", "encoding": "base64"}"#,
            "/items/0/encoding",
        ),
    ] {
        let rejected =
            server.post_json("/kv-store/v1/kv/batch/", &format!(r#"{{"items": [{item}]}}"#)).await;
        rejected.problem(400, "bad-body");
        assert_eq!(rejected.pointers(), [pointer], "{item}");
    }
    // Generated clients send `false` for flags that are not set.
    let unset = r#"{"items": [{"key": "b", "value": "1", "delete": false, "check": false}]}"#;
    assert_eq!(server.post_json("/kv-store/v1/kv/batch/", unset).await.status, 200);
    // A JSON null is stored as a value and does not delete the key.
    assert_eq!(
        server
            .post_json("/kv-store/v1/kv/batch/", r#"{"items": [{"key": "a", "value": null}]}"#)
            .await
            .status,
        200
    );
    assert!(server.get("/kv-store/v1/kv/a/").await.json()["value"].is_null());
}

#[tokio::test]
async fn replayed_delete_of_missing_key_does_not_delete_new_value() {
    let server = ApiTestServer::start().await;
    let once = [("Idempotency-Key", "once")];
    server.call("DELETE", "/kv-store/v1/kv/a/", &once, b"").await.problem(404, "key-not-found");
    server.put("/kv-store/v1/kv/a/", "1").await;
    let again = server.call("DELETE", "/kv-store/v1/kv/a/", &once, b"").await;
    again.problem(404, "key-not-found");
    assert_eq!(again.header("idempotency-replayed"), Some("true"));
    assert_eq!(server.get("/kv-store/v1/kv/a/").await.status, 200);
}

#[tokio::test]
async fn batch_applies_increments_and_merges_atomically() {
    let server = ApiTestServer::start().await;
    let items = r#"{"items": [
        {"key": "stock", "increment": -2, "if_match": "*"}, {"key": "order", "merge": {"state": "paid", "due": null}, "ttl": 60},
        {"key": "today", "increment": 1, "initial_ttl": 60}, {"key": "note", "value": "x"}
    ]}"#;
    server.put_json("/kv-store/v1/kv/stock/", r#"{"value": "10"}"#).await;
    let rejected = server.post_json(BATCH, items).await;
    rejected.problem(409, "patch-does-not-fit");
    assert_eq!(
        rejected.pointers(),
        ["/items/1"],
        "the error should point to the merge of the missing key"
    );
    assert_eq!(server.list_all().await["count"], 1, "nothing should have been written");

    server.put_json("/kv-store/v1/kv/order/", r#"{"value": {"sum": 1.10, "due": 1}}"#).await;
    let once = [("Idempotency-Key", "once"), ("Content-Type", "application/json")];
    let results = server.call("POST", BATCH, &once, items.as_bytes()).await;
    assert!(
        results.text().contains(r#""value":{"sum":1.10,"state":"paid"}"#),
        "{}",
        results.text()
    );
    let results = results.json();
    assert_eq!((&results[0]["value"], &results[2]["value"]), (&json!("8"), &json!(1)));
    assert!(
        results[1]["expires_at"].is_string()
            && results[1]["expires_at"] == results[2]["expires_at"],
        "{results}"
    );
    let again = server.call("POST", BATCH, &once, items.as_bytes()).await.json();
    assert_eq!(
        (&again[0], again[1].get("value"), &again[2]),
        (&results[0], None, &results[2]),
        "the replayed response should include the incremented values"
    );
    assert_eq!(
        server.get("/kv-store/v1/kv/stock/").await.json()["value"],
        "8",
        "the increment should be applied only once"
    );
}

#[tokio::test]
async fn batch_patches_are_validated_like_single_patches() {
    let server = ApiTestServer::start().await;
    for (item, pointer) in [
        (r#"{"key": "a", "increment": 1, "value": 1}"#, "/items/0"),
        (r#"{"key": "a", "increment": 1, "merge": {}}"#, "/items/0"),
        (r#"{"key": "a", "increment": 1, "delete": true}"#, "/items/0"),
        (r#"{"key": "a", "increment": 1, "ttl": 1, "initial_ttl": 1}"#, "/items/0/initial_ttl"),
        (r#"{"key": "a", "increment": 1, "ttl": "keep"}"#, "/items/0/ttl"),
        (r#"{"key": "a", "increment": 1, "encoding": "base64"}"#, "/items/0/encoding"),
        (r#"{"key": "a", "merge": [1]}"#, "/items/0/merge"),
        (r#"{"key": "a", "merge": {}, "initial_ttl": 1}"#, "/items/0/initial_ttl"),
        (r#"{"key": "a", "value": 1, "initial_ttl": 1}"#, "/items/0/initial_ttl"),
        (r#"{"key": "a", "value": "1", "ttl": null}"#, "/items/0/ttl"),
    ] {
        let rejected = server.post_json(BATCH, &format!(r#"{{"items": [{item}]}}"#)).await;
        rejected.problem(400, "bad-body");
        assert_eq!(rejected.pointers(), [pointer], "{item}");
    }
}

//! Tests that `POST /restore/` preserves entries exactly or explains why it cannot.

use serde_json::{Value, json};

use crate::support::{ApiTestServer, FIRST_REVISION};

const RESTORE: &str = "/kv-store/v1/restore/";

fn entry(key: &str, revision: u64) -> Value {
    json!({
        "key": key, "value": "AP8=", "encoding": "base64", "version": 3, "revision": revision,
        "created_at": "2026-11-20T10:00:00.000001Z", "updated_at": "2026-11-21T10:00:00.000002Z"
    })
}

fn body(expected: u64, items: &[Value]) -> String {
    json!({"if_applied_revision": expected, "items": items}).to_string()
}

#[tokio::test]
async fn restore_preserves_values_and_metadata() {
    let server = ApiTestServer::start().await;
    let mut expiring = entry("b", 7);
    expiring["expires_at"] = "2026-12-01T00:00:00.000000Z".into();
    // An entry is created after its last update if the store clock has moved back.
    expiring["created_at"] = "2026-11-22T10:00:00.000000Z".into();
    let items = [entry("a", 9), expiring];
    let response = server.post_json(RESTORE, &body(0, &items)).await;
    assert_eq!(
        (response.status, response.json()),
        (200, json!({"count": 2, "applied_revision": 9})),
        "{}",
        response.text()
    );
    assert_eq!(server.list_all().await["results"], json!(items));
    // A client that did not receive the response retries the request.
    let again = server.post_json("/kv-store/v1/restore", &body(0, &items)).await;
    assert_eq!(again.json(), json!({"count": 2, "applied_revision": 9}), "{}", again.text());
    let more = server.post_json(RESTORE, &body(9, &[entry("c", 8)])).await;
    assert_eq!(more.json(), json!({"count": 1, "applied_revision": 9}), "{}", more.text());
    let written = server.put("/kv-store/v1/kv/a/", "x").await.json();
    assert_eq!(
        (&written["version"], &written["revision"]),
        (&json!(4), &json!(FIRST_REVISION)),
        "{written}"
    );
}

#[tokio::test]
async fn restore_is_rejected_after_another_write() {
    let server = ApiTestServer::start().await;
    server.put("/kv-store/v1/kv/a/", "x").await;
    let before = server.list_all().await;
    let response = server.post_json(RESTORE, &body(0, &[entry("b", 7)])).await;
    let problem = response.problem(412, "precondition-failed");
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .contains(&format!("last applied revision is {FIRST_REVISION} instead of 0")),
        "{problem}"
    );
    let response =
        server.post_json(RESTORE, &body(FIRST_REVISION, &[entry("b", 7), entry("a", 8)])).await;
    response.problem(412, "precondition-failed");
    assert_eq!(response.pointers(), ["/items/1/key"]);
    assert_eq!(server.list_all().await, before);
}

#[tokio::test]
async fn invalid_entry_error_points_to_the_field() {
    let server = ApiTestServer::start().await;
    let with = |name: &str, value: Value| {
        let mut entry = entry("k", 7);
        entry[name] = value;
        entry
    };
    let without = |name: &str| {
        let mut entry = entry("k", 7);
        entry.as_object_mut().unwrap().remove(name);
        entry
    };
    let cases = [
        (with("key", json!("")), "/items/0/key"),
        (with("key", json!(1)), "/items/0/key"),
        (without("value"), "/items/0/value"),
        (with("value", json!("%%")), "/items/0/value"),
        (with("encoding", json!("hex")), "/items/0/encoding"),
        (without("version"), "/items/0/version"),
        (with("version", json!("1")), "/items/0/version"),
        (with("version", json!(0)), "/items/0"),
        (without("revision"), "/items/0/revision"),
        (with("revision", json!(1_u64 << 60)), "/items/0"),
        (with("created_at", json!("yesterday")), "/items/0/created_at"),
        (with("created_at", json!("1970-01-01T00:00:00Z")), "/items/0"),
        (without("updated_at"), "/items/0/updated_at"),
        (with("updated_at", json!("2026-11-21T10:00:00.0000001Z")), "/items/0/updated_at"),
        (with("updated_at", json!("2126-11-21T10:00:00Z")), "/items/0/updated_at"),
        (with("expires_at", json!(7)), "/items/0/expires_at"),
        (with("expires_at", json!("2026-11-01T00:00:00Z")), "/items/0"),
        (with("ttl", json!(7)), "/items/0/ttl"),
    ];
    for (entry, pointer) in cases {
        let response = server.post_json(RESTORE, &body(0, std::slice::from_ref(&entry))).await;
        response.problem(400, "bad-body");
        assert_eq!(
            response.pointers(),
            [pointer],
            "unexpected response for {entry}: {}",
            response.text()
        );
    }
    for (body, pointers) in [
        ("{}".to_owned(), vec!["/if_applied_revision", "/items"]),
        (body(0, &[]), vec!["/items"]),
        (body(0, &[entry("a", 1), entry("a", 1)]), vec!["/items/1/key"]),
        (
            json!({"if_applied_revision": -1, "items": [entry("a", 1)]}).to_string(),
            vec!["/if_applied_revision"],
        ),
    ] {
        let response = server.post_json(RESTORE, &body).await;
        response.problem(400, "bad-body");
        assert_eq!(
            response.pointers(),
            pointers,
            "unexpected response for {body}: {}",
            response.text()
        );
    }
    assert_eq!(server.list_all().await["count"], 0);
}

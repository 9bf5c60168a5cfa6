//! Tests compatibility with clients of the Django application whose REST API kvstore implements
//! (see `docs/guides/migrate-from-django.md`). Such clients write back whole entries, and add `_`
//! or `format=json` to any URL.

use serde_json::{Value, json};

use crate::support::{ApiTestServer, FIRST_REVISION, request};

const A: &str = "/kv-store/v1/kv/a/";
const BATCH: &str = "/kv-store/v1/kv/batch/";

/// Bodies for every encoding and kind of media type.
const BODIES: [&str; 10] = [
    r#"{"value":""}"#,
    r#"{"value":" 42\n\u0000é ","ttl":60}"#,
    r#"{"value":"/wA=","encoding":"base64"}"#,
    r#"{"value":"iVBORw0KGgo=","encoding":"base64","content_type":"image/png","ttl":1}"#,
    r#"{"value":"<p>","content_type":"text/html; charset=utf-8"}"#,
    r#"{"value":"{\"a\": 1}","content_type":"application/ld+json"}"#,
    r#"{"value":{"version": 7, "big": 12345678901234567890.10},"ttl":315360000}"#,
    r#"{"value":"a JSON string","content_type":"application/json"}"#,
    r#"{"value":null}"#,
    r#"{"value":1.50}"#,
];

/// Asserts that `after` is the next version of `before`, with the same contents and expiry.
fn assert_rewritten(before: &Value, after: &Value) {
    let mut expected = before.clone();
    expected["version"] = json!(before["version"].as_u64().unwrap() + 1);
    expected["revision"] = after["revision"].clone();
    expected["updated_at"] = after["updated_at"].clone();
    assert_eq!(after, &expected);
    assert!(after["revision"].as_u64() > before["revision"].as_u64(), "{after}");
}

#[tokio::test]
async fn entry_can_be_put_back_as_it_was_read() {
    let server = ApiTestServer::start().await;
    for body in BODIES {
        assert!(server.put_json(A, body).await.status < 300, "{body}");
        let raw = server.get(&format!("{A}?raw=true")).await.body;
        // The first URL uses the fast path, and the second uses hyper.
        for url in [A, "/kv-store/v1/kv/?key=a"] {
            let read = server.get(A).await;
            let put = server.put_json(url, &read.text()).await;
            assert_eq!(put.status, 200, "{}: {}", read.text(), put.text());
            assert_rewritten(&read.json(), &server.get(A).await.json());
            assert_eq!(server.get(&format!("{A}?raw=true")).await.body, raw, "{body}");
        }
    }
}

#[tokio::test]
async fn listed_entries_can_be_written_back_in_a_batch() {
    let server = ApiTestServer::start().await;
    let mut entries = Vec::new();
    for (index, body) in BODIES.iter().enumerate() {
        entries.push(server.put_json(&format!("/kv-store/v1/kv/{index}/"), body).await);
    }
    let items: Vec<_> = entries.iter().map(|entry| entry.text()).collect();
    let batch = server.post_json(BATCH, &format!(r#"{{"items":[{}]}}"#, items.join(","))).await;
    assert_eq!(batch.status, 200, "{}", batch.text());
    for (index, before) in entries.iter().enumerate() {
        assert_rewritten(&before.json(), &batch.json()[index]);
    }
    let delete = r#"{"items":[{"key":"0","delete":true,"version":2}]}"#;
    assert_eq!(server.post_json(BATCH, delete).await.pointers(), ["/items/0/version"]);
    let typo = r#"{"items":[{"key":"0","value":"x","verison":2}]}"#;
    assert_eq!(server.post_json(BATCH, typo).await.pointers(), ["/items/0/verison"]);
}

#[tokio::test]
async fn metadata_is_neither_stored_nor_a_precondition() {
    let server = ApiTestServer::start().await;
    let stale = json!({
        "key": "a", "value": "x", "version": 9, "revision": 99,
        "created_at": "2001-01-01T05:30:00+05:30", "updated_at": "2001-01-01T00:00:00Z",
    });
    let created = server.put_json(A, &stale.to_string()).await.json();
    assert_eq!((&created["version"], &created["revision"]), (&json!(1), &json!(FIRST_REVISION)));
    assert_eq!(created["created_at"], "2026-11-22T21:00:00.000000Z");
    let headers = [("Content-Type", "application/json"), ("If-Match", "\"99\"")];
    assert_eq!(server.call("PUT", A, &headers, stale.to_string().as_bytes()).await.status, 412);
}

#[tokio::test]
async fn expires_at_is_a_deadline_unless_ttl_is_present() {
    let server = ApiTestServer::start().await;
    let later = "2050-01-01T00:00:00.123456Z";
    for (mut body, expected) in [
        (json!({ "expires_at": later }), json!(later)),
        (json!({ "expires_at": "2040-01-01T00:00:00Z", "ttl": "keep" }), json!(later)),
        (json!({ "expires_at": null }), Value::Null),
    ] {
        body["value"] = json!("x");
        assert_eq!(server.put_json(A, &body.to_string()).await.json()["expires_at"], expected);
    }
    let body = json!({ "value": "x", "expires_at": later, "ttl": 60 }).to_string();
    let expires_at = server.put_json(A, &body).await.json()["expires_at"].to_string();
    assert!(expires_at.contains("2026-11-22T21:01:00."), "{expires_at}");

    // A session that has expired since it was read must not become valid again.
    let expired = r#"{"value":"x","expires_at":"2026-11-22T20:59:59Z"}"#;
    assert_eq!(server.put_json(A, expired).await.status, 200);
    server.clock.advance(std::time::Duration::from_secs(1));
    server.get(A).await.problem(404, "key-not-found");
}

#[tokio::test]
async fn typos_and_misused_metadata_are_rejected() {
    let server = ApiTestServer::start().await;
    server.put(A, "kept").await;
    let before = server.list_all().await;
    for (field, value) in [
        ("expire_at", json!("2050-01-01T00:00:00Z")),
        ("id", json!(1)),
        ("key", json!("b")),
        ("key", json!(1)),
        ("revision", json!(1)),
        ("version", json!("1.2")),
        ("version", json!(null)),
        ("updated_at", json!("yesterday")),
        ("expires_at", json!(1_795_381_200)),
        ("expires_at", json!("2050-01-01T00:00:00")),
        ("expires_at", json!("0001-01-01T00:00:00Z")),
        ("expires_at", json!("1970-01-01T00:00:00Z")),
    ] {
        let response = server.put_json(A, &json!({ "value": "x", field: value }).to_string()).await;
        response.problem(400, "bad-body");
        assert_eq!(response.pointers(), [format!("/{field}")], "{value}");
    }
    assert_eq!(server.list_all().await, before);
    // A form is stored as it is, even if it contains a whole entry.
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let entry = server.get(A).await;
    assert_eq!(server.call("PUT", A, &form, &entry.body).await.json()["value"], entry.text());
}

#[tokio::test]
async fn every_documented_operation_accepts_the_common_parameters() {
    let server = ApiTestServer::start().await;
    let document = server.get("/kv-store/schema/").await.json();
    for (template, operations) in document["paths"].as_object().unwrap() {
        let path = template.replace("{key}", "a").replace("{id}", "1").replace("{name}", "a");
        let parameters = if path == "/kv-store/v1/kv/" { "key=a&" } else { "" };
        for method in operations.as_object().unwrap().keys().map(|name| name.to_uppercase()) {
            let mut statuses = Vec::new();
            for query in ["", "_=1766800000000&format=json"] {
                server.put(A, "x").await;
                let url = format!("{path}?{parameters}{query}");
                let response = server.call(&method, &url, &[], b"").await;
                assert!(!response.text().contains("Unknown parameter"), "{method} {url}");
                statuses.push(response.status);
            }
            assert_eq!(statuses[0], statuses[1], "{method} {path}");
        }
    }
}

#[tokio::test]
async fn common_parameters_do_not_hide_typos() {
    let server = ApiTestServer::start().await;
    let entry = server.put_json(&format!("{A}?format=json&_=1"), r#"{"value":"x"}"#).await.json();
    let mut connection = server.connect().await;
    for (query, status) in [
        ("_=1", 200),
        ("_&_=2&format=json&format=json", 200),
        ("_=1&consistency=stale&%5F=2", 200),
        ("format=yaml", 400),
        ("format=", 400),
        ("__=1", 400),
        ("fromat=json&_=1", 400),
        ("_=1", 200),
    ] {
        connection.send(&request("GET", &format!("{A}?{query}"), &[], b"")).await;
        let response = connection.response("GET").await;
        assert_eq!(response.status, status, "{query}");
        assert!(status != 200 || response.json() == entry, "{query}: {}", response.text());
    }
    server.call("DELETE", "/kv-store/v1/kv/?_=1", &[], b"").await.problem(400, "bad-query");
}

#[tokio::test]
async fn format_overrides_accept_but_not_raw() {
    let server = ApiTestServer::start().await;
    let entry = server.put(A, "x").await.json();
    let accept = [("Accept", "application/octet-stream")];
    assert_eq!(server.call("GET", &format!("{A}?format=json"), &accept, b"").await.json(), entry);
    assert_eq!(server.get(&format!("{A}?raw=true&format=json")).await.text(), "x");
    let yaml = [("Accept", "application/yaml")];
    let schema = server.call("GET", "/kv-store/schema/?format=json", &yaml, b"").await;
    assert_eq!(schema.header("content-type"), Some("application/json"));
}

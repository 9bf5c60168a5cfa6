//! Tests invalid uses of the request features that imports and `kvstore undo` need.

use serde_json::json;

use crate::support::ApiTestServer;

#[tokio::test]
async fn invalid_attachment_or_name_stores_nothing() {
    let server = ApiTestServer::start().await;
    let item = json!({ "key": "k", "value": "" });
    let append = |kind| json!({ "type": kind, "elements": [] });
    for (path, document, rest, cause) in [
        ("kv/batch/", json!({ "items": [item] }), "", "line of JSON"),
        ("kv/batch/", json!({ "items": [item, { "key": "l", "value": "" }] }), "\nv", "one item"),
        ("kv/batch/", json!({ "items": [{ "key": "k", "value": "lost" }] }), "\nv", "empty string"),
        ("kv/batch/", json!({ "items": [{ "key": "k", "delete": true }] }), "\nv", "one item"),
        (
            "kv/batch/",
            json!({ "items": [{ "key": "k", "value": "", "content_type": "application/json" }] }),
            "\nv",
            "not valid JSON",
        ),
        (
            "kv/batch/",
            json!({ "items": [{ "key": "k", "value": "", "redis_name": "k".repeat(300) }] }),
            "\nv",
            "shortened form",
        ),
        ("elements/k/", append("list"), "\n\0\0", "wrong length"),
        ("elements/k/", append("list"), "\n\0\0\0\x02v", "wrong length"),
        ("elements/k/", append("hash"), "\n\0\0\0\x01v", "a field and its value"),
        (
            "elements/k/",
            json!({ "type": "list", "elements": ["v"], "commit": true }),
            "\n",
            "requires stage",
        ),
        (
            "elements/k/",
            json!({ "type": "list", "elements": ["v"], "stage": "1", "commit": true }),
            "\n",
            "does not exist",
        ),
    ] {
        let headers = [("Content-Type", "application/vnd.kvstore.attachment")];
        let body = format!("{document}{rest}");
        let response =
            server.call("POST", &format!("/kv-store/v1/{path}"), &headers, body.as_bytes()).await;
        assert!(response.status == 400 && response.text().contains(cause), "{}", response.text());
    }
    assert_eq!(server.get("/kv-store/v1/kv/").await.json()["count"], 0);
}

#[tokio::test]
async fn staged_collection_belongs_to_its_key_and_does_not_replace_a_new_value() {
    let server = ApiTestServer::start().await;
    let send = async |key, elements: &[&str], commit| {
        let body = json!({ "type": "list", "elements": elements, "stage": "1", "commit": commit });
        server.post_json(&format!("/kv-store/v1/elements/{key}/"), &body.to_string()).await.status
    };
    assert_eq!(send("jobs", &["old"; 500], false).await, 200);
    assert_eq!(server.get("/kv-store/v1/kv/").await.json()["count"], 0);
    assert_eq!(send("other", &[], true).await, 400);
    server.put("/kv-store/v1/kv/jobs/", "new").await;
    assert_eq!(send("jobs", &[], true).await, 412);
    assert_eq!(server.get("/kv-store/v1/kv/jobs/").await.json()["value"], "new");
}

//! Tests for listing keys with value previews.

use serde_json::{Value, json};

use crate::support::ApiTestServer;

async fn store(server: &ApiTestServer, items: Vec<Value>) {
    let response =
        server.post_json("/kv-store/v1/kv/batch/", &json!({ "items": items }).to_string()).await;
    assert_eq!(response.status, 200, "{}", response.text());
}

#[tokio::test]
async fn listing_includes_the_size_and_preview_of_each_value() {
    let server = ApiTestServer::start().await;
    let cases = [
        (json!({ "key": "a text", "value": "Ada \"Lovelace\"" }), json!([14, "Ada \"", null])),
        (json!({ "key": "b divided character", "value": "Ada 日本" }), json!([10, "Ada ", null])),
        (json!({ "key": "c document", "value": { "born": 1815 } }), json!([13, "{\"bor", null])),
        (
            json!({ "key": "d bytes", "value": "iVBORw0KGgo=", "encoding": "base64" }),
            json!([8, "iVBORw0=", "base64"]),
        ),
        (
            json!({ "key": "e ends in half a character", "value": "QeY=", "encoding": "base64" }),
            json!([2, "QeY=", "base64"]),
        ),
        (
            json!({ "key": "f control characters", "value": "\u{1}\u{2}" }),
            json!([2, "AQI=", "base64"]),
        ),
        (json!({ "key": "g empty", "value": "" }), json!([0, "", null])),
        (
            json!({ "key": "h largest", "value": "x".repeat(65_535) }),
            json!([65_535, "xxxxx", null]),
        ),
        (json!({ "key": "i too large", "value": "x".repeat(65_536) }), json!([65_536, null, null])),
    ];
    store(&server, cases.iter().map(|(item, _)| item.clone()).collect()).await;
    for query in ["", "&keys_only=true", "&delimiter=/", "&contains=+", "&consistency=stale"] {
        let page = server.get(&format!("/kv-store/v1/kv/?preview=5{query}")).await.json();
        assert_eq!(
            (&page["count"], &page["has_more"]),
            (&json!(cases.len()), &json!(false)),
            "{query}: {page}"
        );
        for (entry, (item, expected)) in page["results"].as_array().unwrap().iter().zip(&cases) {
            assert_eq!(
                &json!([entry["size"], entry["preview"], entry["encoding"]]),
                expected,
                "{query}: {}",
                item["key"]
            );
            assert!(
                entry["key"] == item["key"]
                    && entry["version"] == 1
                    && entry.get("value").is_none(),
                "{query}: {entry}"
            );
        }
    }
    for query in
        ["preview=0", "preview=1025", "preview=true", "preview=", "preview=5&count_only=true"]
    {
        server.get(&format!("/kv-store/v1/kv/?{query}")).await.problem(400, "bad-query");
    }
}

#[tokio::test]
async fn preview_pages_respect_the_byte_limit_and_skip_no_keys() {
    let server = ApiTestServer::start().await;
    let value = "x".repeat(65_000);
    for hundred in 0..3 {
        let keys = (0..100).map(|number| format!("{hundred}{number:02}"));
        store(
            &server,
            keys.flat_map(|key| {
                [json!({ "key": key, "value": value }), json!({ "key": key + "/a", "value": 1 })]
            })
            .collect(),
        )
        .await;
    }
    for query in ["", "&delimiter=/", "&delimiter=/&reverse=true"] {
        let (mut seen, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = server
                .get(&format!("/kv-store/v1/kv/?preview=1{query}&cursor={cursor}"))
                .await
                .json();
            let entries = page["results"].as_array().unwrap();
            assert!(
                entries.iter().all(|entry| entry["preview"].is_string()),
                "{query}: an entry without a preview"
            );
            let read: u64 = entries.iter().map(|entry| entry["size"].as_u64().unwrap()).sum();
            assert!(read < (16 << 20) + 65_000, "{query}: {read} bytes were read for one page");
            seen.extend(
                entries
                    .iter()
                    .map(|entry| &entry["key"])
                    .chain(page["prefixes"].as_array().into_iter().flatten())
                    .cloned(),
            );
            let Some(next) = page["next_cursor"].as_str() else { break };
            cursor = next.bytes().map(|byte| format!("%{byte:02x}")).collect();
        }
        let distinct: std::collections::BTreeSet<_> = seen.iter().map(Value::to_string).collect();
        assert_eq!((seen.len(), distinct.len()), (600, 600), "{query}");
    }
}

//! Tests for listing with a delimiter, counting keys, and deleting ranges.

use serde_json::{Value, json};

use crate::support::ApiTestServer;

const KEYS: [&str; 9] =
    ["a", "docs/", "docs/a", "docs/b/1", "docs/b/2", "docs/c/1", "img/1", "img/2", "z"];

async fn populated_server() -> ApiTestServer {
    let server = ApiTestServer::start().await;
    let items: Vec<Value> = KEYS.iter().map(|key| json!({ "key": key, "value": 1 })).collect();
    assert_eq!(
        server
            .post_json("/kv-store/v1/kv/batch/", &json!({ "items": items }).to_string())
            .await
            .status,
        200
    );
    server
}

/// Returns the keys and common prefixes from all pages. Prefixes are enclosed in brackets.
async fn list_all(server: &ApiTestServer, query: &str) -> Vec<String> {
    let (mut listed, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = server.get(&format!("/kv-store/v1/kv/?{query}&cursor={cursor}")).await.json();
        let keys = page["results"]
            .as_array()
            .unwrap_or_else(|| panic!("{page}"))
            .iter()
            .map(|entry| entry["key"].as_str().unwrap().to_owned());
        let prefixes = page["prefixes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|prefix| format!("[{}]", prefix.as_str().unwrap()));
        listed.extend(keys.chain(prefixes));
        let Some(next) = page.get("next_cursor") else { return listed };
        cursor = next.as_str().unwrap().bytes().map(|byte| format!("%{byte:02x}")).collect();
    }
}

#[tokio::test]
async fn delimiter_groups_keys_into_common_prefixes() {
    let server = populated_server().await;
    for limit in [1, 2, 3, 100] {
        for (query, expected) in [
            ("delimiter=/", vec!["[docs/]", "[img/]", "a", "docs/", "z"]),
            ("delimiter=/&prefix=docs/", vec!["[docs/b/]", "[docs/c/]", "docs/", "docs/a"]),
            ("delimiter=/&prefix=docs/b/", vec!["docs/b/1", "docs/b/2"]),
            ("delimiter=/&reverse=true", vec!["[docs/]", "[img/]", "a", "docs/", "z"]),
            ("delimiter=/&prefix=do", vec!["[docs/]", "docs/"]),
        ] {
            let mut found = list_all(&server, &format!("{query}&limit={limit}")).await;
            found.sort();
            assert_eq!(found, expected, "{query} with limit {limit}");
        }
    }
    server.get("/kv-store/v1/kv/?delimiter=/&count_only=true").await.problem(400, "bad-query");
}

#[tokio::test]
async fn folders_only_returns_prefixes_without_entries() {
    let server = populated_server().await;
    for limit in [1, 2, 100] {
        for (query, expected) in [
            ("delimiter=/", vec!["[docs/]", "[img/]"]),
            ("delimiter=/&keys_only=true&reverse=true", vec!["[img/]", "[docs/]"]),
            ("delimiter=/&prefix=docs/", vec!["[docs/b/]", "[docs/c/]"]),
            ("delimiter=/&prefix=docs/b/", vec![]),
        ] {
            assert_eq!(
                list_all(&server, &format!("{query}&folders_only=true&limit={limit}")).await,
                expected,
                "{query} with limit {limit}"
            );
        }
    }
    for (query, advice) in [
        ("folders_only=true", "delimiter"),
        ("delimiter=/&folders_only=yes", "folders_only"),
        ("delimiter=/&contains=a", "contains"),
        ("delimiter=/&folders_only=true&count_only=true", "count_only"),
    ] {
        let problem =
            server.get(&format!("/kv-store/v1/kv/?{query}")).await.problem(400, "bad-query");
        assert!(problem["detail"].as_str().unwrap().contains(advice), "{query}: {problem}");
    }
}

#[tokio::test]
async fn count_only_returns_the_count_without_entries() {
    let server = populated_server().await;
    let count = server.get("/kv-store/v1/kv/?count_only=true&prefix=docs/").await.json();
    assert_eq!(count, json!({ "count": 5, "results": [], "has_more": false }));
    let first = server.get("/kv-store/v1/kv/?count_only=true&limit=4").await.json();
    assert_eq!((&first["count"], &first["next_cursor"]), (&json!(4), &json!("docs/b/1")));
}

#[tokio::test]
async fn range_delete_removes_only_keys_in_the_range() {
    let server = populated_server().await;
    let delete = async |query: &str| {
        server.call("DELETE", &format!("/kv-store/v1/kv/{query}"), &[], b"").await
    };
    // An unset variable in a script must not cause every key to be deleted.
    for query in ["", "?prefix=", "?start=a&end=", "?cursor=a", "?prefix=a&limit=1"] {
        delete(query).await.problem(400, "bad-query");
    }
    for header in [("If-Match", "*"), ("Idempotency-Key", "once")] {
        server
            .call("DELETE", "/kv-store/v1/kv/?prefix=a", &[header], b"")
            .await
            .problem(400, "bad-condition");
    }
    assert_eq!(server.list_all().await["count"], KEYS.len());
    assert_eq!(delete("?prefix=docs/").await.json(), json!({ "deleted": 5, "has_more": false }));
    assert_eq!(delete("?prefix=docs/").await.json()["deleted"], 0);
    assert_eq!(delete("?start=img/1&end=img/1").await.json()["deleted"], 1);
    let remaining: Vec<_> = server.list_all().await["results"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["key"].to_string())
        .collect();
    assert_eq!(remaining, ["\"a\"", "\"img/2\"", "\"z\""]);
}

#[tokio::test]
async fn range_delete_continues_after_its_cursor() {
    let server = populated_server().await;
    let deleted =
        server.call("DELETE", "/kv-store/v1/kv/?prefix=img/&cursor=img/1", &[], b"").await;
    assert_eq!(deleted.json(), json!({ "deleted": 1, "has_more": false }));
    assert_eq!(list_all(&server, "prefix=img/&delimiter=/").await, ["img/1"]);
}

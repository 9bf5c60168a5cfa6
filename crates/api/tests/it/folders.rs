//! Folders, counts, and deletes of a range.

use serde_json::{Value, json};

use crate::support::Server;

const KEYS: [&str; 9] =
    ["a", "docs/", "docs/a", "docs/b/1", "docs/b/2", "docs/c/1", "img/1", "img/2", "z"];

async fn filled() -> Server {
    let server = Server::start().await;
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

/// The lines of all pages: folders in brackets.
async fn lines(server: &Server, query: &str) -> Vec<String> {
    let (mut lines, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = server.get(&format!("/kv-store/v1/kv/?{query}&cursor={cursor}")).await.json();
        let keys = page["results"]
            .as_array()
            .unwrap_or_else(|| panic!("{page}"))
            .iter()
            .map(|entry| entry["key"].as_str().unwrap().to_owned());
        let folders = page["prefixes"]
            .as_array()
            .unwrap()
            .iter()
            .map(|prefix| format!("[{}]", prefix.as_str().unwrap()));
        lines.extend(keys.chain(folders));
        let Some(next) = page.get("next_cursor") else { return lines };
        cursor = next.as_str().unwrap().bytes().map(|byte| format!("%{byte:02x}")).collect();
    }
}

#[tokio::test]
async fn keys_that_go_on_past_the_delimiter_are_one_folder() {
    let server = filled().await;
    for limit in [1, 2, 3, 100] {
        for (query, wanted) in [
            ("delimiter=/", vec!["[docs/]", "[img/]", "a", "docs/", "z"]),
            ("delimiter=/&prefix=docs/", vec!["[docs/b/]", "[docs/c/]", "docs/", "docs/a"]),
            ("delimiter=/&prefix=docs/b/", vec!["docs/b/1", "docs/b/2"]),
            ("delimiter=/&reverse=true", vec!["[docs/]", "[img/]", "a", "docs/", "z"]),
            ("delimiter=/&prefix=do", vec!["[docs/]", "docs/"]),
        ] {
            let mut found = lines(&server, &format!("{query}&limit={limit}")).await;
            found.sort();
            assert_eq!(found, wanted, "{query} by {limit}");
        }
    }
    server.get("/kv-store/v1/kv/?delimiter=/&count_only=true").await.problem(400, "bad-query");
}

#[tokio::test]
async fn folders_come_without_the_keys_beside_them() {
    let server = filled().await;
    for limit in [1, 2, 100] {
        for (query, wanted) in [
            ("delimiter=/", vec!["[docs/]", "[img/]"]),
            ("delimiter=/&keys_only=true&reverse=true", vec!["[img/]", "[docs/]"]),
            ("delimiter=/&prefix=docs/", vec!["[docs/b/]", "[docs/c/]"]),
            ("delimiter=/&prefix=docs/b/", vec![]),
        ] {
            assert_eq!(
                lines(&server, &format!("{query}&folders_only=true&limit={limit}")).await,
                wanted,
                "{query} by {limit}"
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
async fn a_range_is_counted_without_its_entries() {
    let server = filled().await;
    let count = server.get("/kv-store/v1/kv/?count_only=true&prefix=docs/").await.json();
    assert_eq!(count, json!({ "count": 5, "results": [], "has_more": false }));
    let first = server.get("/kv-store/v1/kv/?count_only=true&limit=4").await.json();
    assert_eq!((&first["count"], &first["next_cursor"]), (&json!(4), &json!("docs/b/1")));
}

#[tokio::test]
async fn a_range_is_deleted_and_nothing_beside_it() {
    let server = filled().await;
    let delete = async |query: &str| {
        server.call("DELETE", &format!("/kv-store/v1/kv/{query}"), &[], b"").await
    };
    // A variable that is not set must not delete everything.
    for query in ["", "?prefix=", "?start=a&end=", "?cursor=a", "?prefix=a&limit=1"] {
        delete(query).await.problem(400, "bad-query");
    }
    for header in [("If-Match", "*"), ("Idempotency-Key", "once")] {
        server
            .call("DELETE", "/kv-store/v1/kv/?prefix=a", &[header], b"")
            .await
            .problem(400, "bad-condition");
    }
    assert_eq!(server.everything().await["count"], KEYS.len());
    assert_eq!(delete("?prefix=docs/").await.json(), json!({ "deleted": 5, "has_more": false }));
    assert_eq!(delete("?prefix=docs/").await.json()["deleted"], 0);
    assert_eq!(delete("?start=img/1&end=img/1").await.json()["deleted"], 1);
    let left: Vec<_> = server.everything().await["results"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| entry["key"].to_string())
        .collect();
    assert_eq!(left, ["\"a\"", "\"img/2\"", "\"z\""]);
}

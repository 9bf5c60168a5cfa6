//! Tests for reading and appending the elements of collections, and for the checks that keep
//! clients from forging a collection's entry.

use std::time::Duration;

use serde_json::{Value, json};

use crate::{
    access::{ROOT_TOKEN, call, start, token},
    support::{ApiTestServer, TestResponse},
};

const ELEMENTS: &str = "/kv-store/v1/elements/";
const KV: &str = "/kv-store/v1/kv/";
const JSON: (&str, &str) = ("Content-Type", "application/json");
const LIST: &str = "application/vnd.kvstore.list+json";

async fn append(server: &ApiTestServer, key: &str, body: Value) -> TestResponse {
    server.post_json(&format!("{ELEMENTS}{key}/"), &body.to_string()).await
}

async fn length_after(server: &ApiTestServer, key: &str, body: Value) -> u64 {
    let response = append(server, key, body).await;
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["length"].as_u64().unwrap()
}

/// Reads all elements in pages of `limit`. A small set is always returned whole.
async fn read_all(server: &ApiTestServer, key: &str, limit: usize) -> Value {
    read_pages(server, key, limit, false).await
}

async fn read_pages(server: &ApiTestServer, key: &str, limit: usize, reverse: bool) -> Value {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("{ELEMENTS}{key}/?limit={limit}&cursor={cursor}&reverse={reverse}");
        let response = server.get(&path).await;
        assert_eq!(response.status, 200, "{}", response.text());
        let page = response.json();
        let elements = page["elements"].as_array().unwrap();
        assert!(elements.len() <= limit || (page["type"] == "set" && page["length"] == 5));
        all.extend_from_slice(elements);
        match page.get("next_cursor").unwrap().as_str() {
            Some(next) => cursor = next.bytes().map(|byte| format!("%{byte:02X}")).collect(),
            None => return all.into(),
        }
    }
}

fn elements_of(kind: &str, count: usize) -> Value {
    let element = |n: usize| match kind {
        "zset" => json!([format!("member {n}"), n.to_string()]),
        "stream" => json!([format!("{}-0", n + 1), "n", n.to_string()]),
        "hash" => json!([format!("field {n}"), "v".repeat(100)]),
        _ => json!(format!("element {n}")),
    };
    (0..count).map(element).collect()
}

#[tokio::test]
async fn appended_elements_are_read_back_in_pages() {
    let server = ApiTestServer::start().await;
    let small = ["list", "set", "zset", "stream"].map(|kind| (kind, 5));
    let paged = ["list", "set", "zset", "stream", "hash"].map(|kind| (kind, 300));
    for (kind, count) in small.into_iter().chain(paged) {
        let (key, elements) = (format!("{kind}-{count}"), elements_of(kind, count));
        let response = append(&server, &key, json!({ "type": kind, "elements": elements })).await;
        assert_eq!(response.json(), json!({ "key": key, "type": kind, "length": count }));
        assert_eq!(response.header("kv-key"), Some(&*key));
        assert_eq!(read_all(&server, &key, count / 2).await, elements, "{key}");
        let reversed: Value = elements.as_array().unwrap().iter().rev().cloned().collect();
        assert_eq!(read_pages(&server, &key, count / 2, true).await, reversed, "{key}");

        let first = server.get(&format!("{ELEMENTS}{key}")).await.json();
        let entry = server.get(&format!("{KV}{key}/")).await.json();
        assert_eq!(first["elements"].as_array().unwrap().len(), count.min(100), "{key}");
        assert_eq!(
            [&first["key"], &first["type"], &first["length"], &first["revision"]],
            [&json!(key), &json!(kind), &json!(count), &entry["revision"]]
        );
        let last_id = (kind == "stream").then(|| json!(format!("{count}-0")));
        assert_eq!(first.get("last_id"), last_id.as_ref());
    }
    let head = server.call("HEAD", &format!("{ELEMENTS}list-5/"), &[], b"").await;
    assert_eq!((head.status, head.header("cache-control")), (200, Some("no-store")));
}

#[tokio::test]
async fn key_can_be_sent_in_the_query() {
    let server = ApiTestServer::start().await;
    let path = format!("{ELEMENTS}?key=a%2F..%2F");
    let appended = server.post_json(&path, r#"{"type":"set","elements":["x"]}"#).await;
    assert_eq!(appended.json()["key"], "a/../");
    assert_eq!(server.get(&path).await.json()["elements"], json!(["x"]));
    server.get(ELEMENTS).await.problem(400, "bad-key");
}

#[tokio::test]
async fn append_supports_front_replace_and_last_id() {
    let server = ApiTestServer::start().await;
    length_after(&server, "k", json!({ "type": "list", "elements": ["c"] })).await;
    length_after(&server, "k", json!({ "type": "list", "elements": ["b", "a"], "front": true }))
        .await;
    assert_eq!(read_all(&server, "k", 10).await, json!(["a", "b", "c"]));

    let mut stream = json!({ "type": "stream", "elements": [["5-0", "f", "v"]], "last_id": "9-0" });
    append(&server, "k", stream.clone()).await.problem(409, "wrong-type");
    stream["replace"] = true.into();
    assert_eq!(length_after(&server, "k", stream).await, 1);
    assert_eq!(server.get(&format!("{ELEMENTS}k/")).await.json()["last_id"], "9-0");
    let entry = |id: &str| json!({ "type": "stream", "elements": [[id, "f", "v"]] });
    append(&server, "k", entry("8-0")).await.problem(400, "bad-body");
    assert_eq!(length_after(&server, "k", entry("*")).await, 2);

    // Replacing a key with an empty list deletes it. An export writes such a line to undo a partly
    // exported collection that changed while it was being read.
    let nothing = json!({ "type": "list", "elements": [], "replace": true });
    assert_eq!(length_after(&server, "k", nothing).await, 0);
    server.get(&format!("{ELEMENTS}k/")).await.problem(404, "key-not-found");
}

#[tokio::test]
async fn append_keeps_the_expiry_by_default() {
    let server = ApiTestServer::start().await;
    let at = |time: &str| json!(format!("2026-11-22T{time}.000000Z"));
    for (options, expires_at) in [
        (json!({ "ttl": 60 }), at("21:01:00")),
        (json!({}), at("21:01:00")),
        (json!({ "ttl": "keep" }), at("21:01:00")),
        (json!({ "ttl": null }), Value::Null),
        (json!({ "ttl": 120 }), at("21:02:00")),
        (json!({ "expires_at": at("21:03:00") }), at("21:03:00")),
        (json!({ "replace": true }), Value::Null),
        (json!({ "replace": true, "ttl": 60 }), at("21:01:00")),
    ] {
        let mut body = options.clone();
        (body["type"], body["elements"]) = (json!("list"), json!(["x"]));
        length_after(&server, "k", body).await;
        let entry = server.get(&format!("{KV}k/")).await.json();
        let seconds = |time: &Value| time.as_str().map(|time| time[..19].to_owned());
        assert_eq!(seconds(&entry["expires_at"]), seconds(&expires_at), "{options}");
    }
    server.clock.advance(Duration::from_secs(61));
    server.get(&format!("{ELEMENTS}k/")).await.problem(404, "key-not-found");
}

#[tokio::test]
async fn invalid_append_changes_nothing() {
    let server = ApiTestServer::start().await;
    let of = |kind: &str, elements: Value| json!({ "type": kind, "elements": elements });
    let with = |field: &str, value: Value| json!({ "type": "set", "elements": [], field: value });
    for (body, pointer) in [
        (json!([]), ""),
        (json!({ "elements": [] }), "/type"),
        (json!({ "type": "list" }), "/elements"),
        (of("string", json!([])), "/type"),
        (of("list", json!("a")), "/elements"),
        (of("list", json!(vec![""; 10_001])), "/elements"),
        (of("list", json!(["a", 1])), "/elements"),
        (of("set", json!(["a", ["b"]])), "/elements"),
        (of("zset", json!([["a", "1"], ["b", "nan"]])), "/elements"),
        (of("zset", json!([["a"]])), "/elements"),
        (of("hash", json!([["a", "1", "soon"]])), "/elements"),
        (of("hash", json!([["a", "1", 2]])), "/elements"),
        (of("hash", json!([["a", "1", "70368744177664"]])), "/elements"),
        (of("hash", json!([["a", "1", "2", "3"]])), "/elements"),
        (of("stream", json!([["1-0", "field"]])), "/elements"),
        (of("stream", json!([["0-0", "f", "v"]])), "/elements"),
        (of("stream", json!([["2-0", "f", "v"], ["1-0", "f", "v"]])), "/elements"),
        (with("front", json!(true)), "/front"),
        (with("replace", json!("yes")), "/replace"),
        (with("last_id", json!("1-0")), "/last_id"),
        (with("ttl", json!(0)), "/ttl"),
        (with("tll", json!(1)), "/tll"),
    ] {
        let response = append(&server, "k", body).await;
        response.problem(400, "bad-body");
        assert_eq!(response.pointers(), [pointer], "{}", response.text());
    }
    let (path, body) = (format!("{ELEMENTS}k/"), of("list", json!(["a"])).to_string());
    server.post_json(&path, "{").await.problem(400, "bad-json");
    server.post_json(&format!("{path}?limit=1"), &body).await.problem(400, "bad-query");
    let post = async |header| server.call("POST", &path, &[header], body.as_bytes()).await;
    post(("Content-Type", "text/plain")).await.problem(415, "unsupported-media-type");
    post(("If-Match", "*")).await.problem(400, "bad-condition");
    let deleted = server.call("DELETE", &path, &[], b"").await;
    assert_eq!((deleted.status, deleted.header("allow")), (405, Some("GET, HEAD, POST")));
    assert_eq!(server.list_all().await["count"], 0);
}

#[tokio::test]
async fn invalid_read_is_rejected() {
    let server = ApiTestServer::start().await;
    server.put(&format!("{KV}text/"), "v").await;
    server.put_json(&format!("{KV}document/"), r#"{"value":{"a":"b"}}"#).await;
    for key in ["text", "document"] {
        server.get(&format!("{ELEMENTS}{key}/")).await.problem(409, "wrong-type");
        let list = json!({ "type": "list", "elements": ["a"] });
        append(&server, key, list).await.problem(409, "wrong-type");
    }
    for kind in ["list", "set", "zset", "stream", "hash"] {
        let body = json!({ "type": kind, "elements": elements_of(kind, 300) });
        length_after(&server, kind, body).await;
        for query in ["limit=0", "limit=-1", "limit=x", "cursor=!", "cursor=1&cursor=2", "start=a"]
        {
            server.get(&format!("{ELEMENTS}{kind}/?{query}")).await.problem(400, "bad-query");
        }
        let all = server.get(&format!("{ELEMENTS}{kind}/?limit=99999999999999999999")).await.json();
        assert_eq!(all["elements"].as_array().unwrap().len(), 300);
    }
}

#[tokio::test]
async fn retried_append_is_applied_once() {
    let server = ApiTestServer::start().await;
    let post = async |key: &str, body: &str| {
        let headers = [JSON, ("Idempotency-Key", "job-1")];
        server.call("POST", &format!("{ELEMENTS}{key}/"), &headers, body.as_bytes()).await
    };
    let body = r#"{"type":"list","elements":["a"],"replace":true}"#;
    let first = post("k", body).await;
    assert_eq!((first.status, first.header("idempotency-replayed")), (200, None));
    length_after(&server, "k", json!({ "type": "list", "elements": ["b"] })).await;
    let second = post("k", body).await;
    assert_eq!(
        (second.json(), second.header("idempotency-replayed")),
        (first.json(), Some("true"))
    );
    post("k", &body.replace("\"a\"", "\"c\"")).await.problem(422, "idempotency-mismatch");
    assert_eq!(read_all(&server, "k", 10).await, json!(["a", "b"]));
    assert_eq!(server.list_all().await["count"], 1);
}

#[tokio::test]
async fn elements_need_the_permissions_for_their_key() {
    let server = start().await;
    let body = json!({ "type": "list", "elements": elements_of("list", 300) }).to_string();
    for key in ["team/jobs", "other"] {
        call(&server, ROOT_TOKEN, "POST", &format!("{ELEMENTS}{key}/"), &body).await;
    }
    for (name, rights, statuses) in [
        ("both", json!(["read", "write"]), [200, 200]),
        ("reader", json!(["read"]), [200, 403]),
        ("writer", json!(["write"]), [403, 403]),
    ] {
        let secret =
            token(&server, json!({ "name": name, "rights": rights, "prefixes": ["team/"] })).await;
        for (key, [read, write]) in [("team/jobs", statuses), ("other", [403, 403])] {
            let path = format!("{ELEMENTS}{key}/");
            assert_eq!(call(&server, &secret, "GET", &path, "").await.status, read, "{name} {key}");
            let appended = call(&server, &secret, "POST", &path, &body).await;
            assert_eq!(appended.status, write, "{name} {key}");
        }
    }
    server.get(&format!("{ELEMENTS}other/")).await.problem(401, "unauthorized");
}

#[tokio::test]
async fn only_a_valid_inline_collection_can_be_stored_as_a_value() {
    let server = ApiTestServer::start().await;
    let media_type = |kind: &str| format!("application/vnd.kvstore.{kind}+json");
    let tree = "0123456789abcdef0123456789abcdef";
    for (kind, head) in [
        ("list", json!({ "length": 300, "tree": tree, "bytes": 9_000 })),
        ("list", json!({ "length": 1, "elements": ["a"], "tree": tree })),
        ("list", json!({ "length": 2, "elements": ["a"] })),
        ("list", json!({ "length": 0, "elements": [] })),
        ("list", json!(["a"])),
        ("set", json!({ "length": 2, "elements": ["a", "a"] })),
        ("zset", json!({ "length": 1, "elements": [["a", "nan"]] })),
        ("zset", json!({ "length": 2, "elements": [["a", "1"], ["a", "2"]] })),
        ("stream", json!({ "length": 1, "elements": [["5-0", "f", "v"]], "last_id": "1-0" })),
        ("hash", json!({ "length": 1, "elements": [["f", "v"]] })),
    ] {
        let (head, content_type) = (head.to_string(), media_type(kind));
        let path = format!("{KV}k/");
        let headers = [("Content-Type", &*content_type)];
        server.call("PUT", &path, &headers, head.as_bytes()).await.problem(400, "bad-body");
        // This short request takes the fast path.
        let mut item = json!({ "value": head, "content_type": content_type });
        let wrapped = server.put_json(&path, &item.to_string()).await;
        assert_eq!(
            (wrapped.status, wrapped.pointers()),
            (400, vec!["/value".to_owned()]),
            "{head}"
        );

        item["key"] = "k".into();
        let mut items = json!([{ "key": "a", "value": "v" }, item]);
        let batch = json!({ "items": items }).to_string();
        let batch = server.post_json(&format!("{KV}batch/"), &batch).await;
        for item in items.as_array_mut().unwrap() {
            (item["version"], item["revision"]) = (json!(1), json!(1));
            let time = json!("2026-01-01T00:00:00.000000Z");
            (item["created_at"], item["updated_at"]) = (time.clone(), time);
        }
        let restore = json!({ "if_applied_revision": 0, "items": items }).to_string();
        for response in [batch, server.post_json("/kv-store/v1/restore/", &restore).await] {
            response.problem(400, "bad-body");
            assert_eq!(response.pointers(), ["/items/1/value"], "{head}");
        }
    }
    assert_eq!(server.list_all().await["count"], 0);

    let inline = br#"{"length":2,"elements":["a","b"]}"#;
    let stored = server.call("PUT", &format!("{KV}k/"), &[("Content-Type", LIST)], inline).await;
    assert_eq!(stored.status, 201, "{}", stored.text());
    assert_eq!(read_all(&server, "k", 10).await, json!(["a", "b"]));
}

#[tokio::test]
async fn entry_of_a_paged_collection_cannot_be_copied_or_edited() {
    let server = ApiTestServer::start().await;
    let elements = elements_of("list", 300);
    length_after(&server, "k", json!({ "type": "list", "elements": elements })).await;
    let entry = server.get(&format!("{KV}k/")).await.json();
    let head = entry["value"].as_str().expect("a head").as_bytes();
    for key in ["k", "copy"] {
        let path = format!("{KV}{key}/");
        server.call("PUT", &path, &[("Content-Type", LIST)], head).await.problem(400, "bad-body");
    }
    let path = format!("{KV}k/");
    for (patch, status) in
        [(r#"{"merge":{"length":1}}"#, 409), (r#"{"increment":1}"#, 409), (r#"{"ttl":60}"#, 200)]
    {
        assert_eq!(server.call("PATCH", &path, &[JSON], patch.as_bytes()).await.status, status);
    }
    assert_eq!(read_all(&server, "k", 1_000).await, elements);
}

#[tokio::test]
async fn keys_under_the_reserved_prefix_are_forbidden() {
    let server = ApiTestServer::start().await;
    let (key, encoded) = ("\u{10ffff}\u{10ffff}kv-part:x", "%F4%8F%BF%BF%F4%8F%BF%BFkv-part:x");
    let time = "2026-01-01T00:00:00.000000Z";
    let entry = json!({
        "key": key, "value": "v", "version": 1, "revision": 1, "created_at": time, "updated_at": time,
    });
    let batch = |item: Value| ("POST", format!("{KV}batch/"), json!({ "items": [item] }));
    for (method, path, body) in [
        ("GET", format!("{KV}{encoded}/"), Value::Null),
        ("HEAD", format!("{KV}{encoded}/"), Value::Null),
        ("DELETE", format!("{KV}{encoded}/"), Value::Null),
        ("PUT", format!("{KV}{encoded}/"), json!({ "value": "v" })),
        ("PATCH", format!("{KV}{encoded}/"), json!({ "increment": 1 })),
        ("GET", format!("{ELEMENTS}{encoded}/"), Value::Null),
        ("POST", format!("{ELEMENTS}{encoded}/"), json!({ "type": "list", "elements": ["a"] })),
        batch(json!({ "key": key, "value": "v" })),
        batch(json!({ "key": key, "delete": true })),
        batch(json!({ "key": key, "check": true, "if_match": "*" })),
        ("POST", "/kv-store/v1/read/".to_owned(), json!({ "keys": [key] })),
        (
            "POST",
            "/kv-store/v1/restore/".to_owned(),
            json!({ "if_applied_revision": 0, "items": [entry] }),
        ),
    ] {
        let response = match body {
            Value::Null => server.call(method, &path, &[], b"").await,
            body => server.call(method, &path, &[JSON], body.to_string().as_bytes()).await,
        };
        assert_eq!(response.status, 403, "{method} {path}: {}", response.text());
    }
}

#[tokio::test]
async fn numeric_scores_with_ties_are_read_in_reverse() {
    let server = ApiTestServer::start().await;
    let scores = (0..300).map(|n| (format!("{n:03}"), f64::from(n / 20) / 2.0 - 3.0));
    let elements: Vec<_> = scores.clone().collect();
    length_after(&server, "top", json!({ "type": "zset", "elements": elements })).await;
    let expected: Value =
        scores.rev().map(|(name, score)| json!([name, score.to_string()])).collect();
    assert_eq!(read_pages(&server, "top", 7, true).await, expected);

    let page = server.get(&format!("{ELEMENTS}top/?reverse=true")).await.json();
    let forward = format!("{ELEMENTS}top/?cursor={}", page["next_cursor"].as_str().unwrap());
    assert_eq!(server.get(&forward).await.status, 400);
    for (kind, element) in [("hash", json!(["a", 1])), ("zset", json!(["a", null]))] {
        let body = json!({ "type": kind, "elements": [element] });
        assert_eq!(append(&server, "bad", body).await.status, 400);
    }
}

#[tokio::test]
async fn conditional_append_takes_and_returns_a_revision() {
    let server = ApiTestServer::start().await;
    let body = |name: &str, condition: Value| json!({ "type": "list", "elements": ["a"], "replace": true, name: condition });
    assert_eq!(append(&server, "jobs", body("if_match", json!("*"))).await.status, 412);

    let path = format!("{ELEMENTS}jobs/");
    let create = body("if_none_match", json!("*")).to_string();
    let headers = [("content-type", "application/json"), ("idempotency-key", "first")];
    let first = server.call("POST", &path, &headers, create.as_bytes()).await.json();
    assert_eq!(first["revision"], server.get(&format!("{KV}jobs/")).await.json()["revision"]);
    assert_eq!(append(&server, "jobs", body("if_none_match", json!("*"))).await.status, 412);

    let replace = body("if_match", first["revision"].clone());
    let second = append(&server, "jobs", replace.clone()).await.json();
    assert!(second["revision"].as_u64() > first["revision"].as_u64(), "{second}");
    assert_eq!(append(&server, "jobs", replace).await.status, 412);
    assert_eq!(append(&server, "jobs", body("if_match", json!([]))).await.status, 400);

    // A retry gets the revision of its own write, and not that of the key.
    assert_eq!(server.call("POST", &path, &headers, create.as_bytes()).await.json(), first);
}

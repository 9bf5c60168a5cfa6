//! Tests how collections appear in the HTTP API for entries. The internal entries (parts) of a
//! paged collection never appear, and a paged hash looks like a JSON object.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use std::io::{Read, Write};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::changes::{changes, cursor, json_body};
use crate::support::{
    resp_client::RespClient,
    running::{ServerProcess, expect_exit, text},
};

/// The keys directly before and after the key range that is reserved for parts.
const BEFORE_PARTS: &str = "\u{10ffff}\u{10ffff}kv-part9";
const AFTER_PARTS: &str = "\u{10ffff}\u{10ffff}kv-part;";
/// The two U+10FFFF characters at the start of those keys, percent-encoded.
const HIGH: &str = "%F4%8F%BF%BF%F4%8F%BF%BF";

/// Sends a request with a JSON body, unless the body is null. Returns the raw response. HTTP/1.0
/// keeps the response from being chunked.
pub(crate) fn request(server: &ServerProcess, line: &str, headers: &str, body: &Value) -> String {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let mut stream = server.connect();
    let request = format!(
        "{method} /kv-store/v1/{path} HTTP/1.0\r\nHost: localhost\r\n{headers}Content-Type: \
         application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("a response");
    text(&response)
}

fn status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or_default()
}

/// Sends a request that must succeed, and returns the JSON response.
#[track_caller]
pub(crate) fn call(server: &ServerProcess, line: &str, body: &Value) -> Value {
    let response = request(server, line, "", body);
    assert!(status(&response).starts_with('2'), "{line}: {response}");
    json_body(&response)
}

#[track_caller]
pub(crate) fn get(server: &ServerProcess, path: &str) -> Value {
    call(server, &format!("GET {path}"), &Value::Null)
}

fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn strings<'a>(array: &'a Value, field: Option<&str>) -> Vec<&'a str> {
    let items = array.as_array().into_iter().flatten();
    items.filter_map(|item| field.map_or(item, |field| &item[field]).as_str()).collect()
}

/// Returns the folders and keys on all pages of a listing.
fn list(server: &ServerProcess, query: &str) -> Vec<String> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = get(server, &format!("kv/?{query}&cursor={cursor}"));
        let found = [strings(&page["prefixes"], None), strings(&page["results"], Some("key"))];
        all.extend(found.concat().into_iter().map(str::to_owned));
        let Some(next) = page["next_cursor"].as_str() else { return all };
        assert!(!next.contains("kv-part:"), "{query} has the cursor {next:?}");
        cursor = encode(next);
    }
}

#[test]
fn parts_of_collections_are_never_visible() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let start = cursor(&changes(&server, ""));
    let members: Vec<_> = (0..300).map(|n| format!("member {n}")).collect();
    let set = json!({ "type": "set", "elements": members });
    let appended = request(&server, "POST elements/set/", "Idempotency-Key: once\r\n", &set);
    assert_eq!(status(&appended), "200", "{appended}");
    for key in [BEFORE_PARTS, AFTER_PARTS] {
        call(&server, &format!("PUT kv/{}/", encode(key)), &json!({ "value": "v" }));
    }

    let (all, high) = (["set", BEFORE_PARTS, AFTER_PARTS], [BEFORE_PARTS, AFTER_PARTS]);
    let inside = format!("{HIGH}kv-part:p");
    for (query, expected) in [
        (String::new(), &all[..]),
        ("keys_only=true".into(), &all),
        ("preview=10".into(), &all),
        ("delimiter=:".into(), &all),
        ("delimiter=:&folders_only=true".into(), &[]),
        ("contains=kv-part".into(), &high),
        ("contains=part:".into(), &[]),
        (format!("prefix={HIGH}"), &high),
        (format!("prefix={HIGH}kv-part:"), &[]),
        (format!("prefix={HIGH}kv-part:&delimiter=:"), &[]),
        (format!("start={inside}"), &[AFTER_PARTS]),
        (format!("end={inside}"), &["set", BEFORE_PARTS]),
    ] {
        for limit in [1, 2, 1_000] {
            let query = format!("{query}&limit={limit}");
            assert_eq!(list(&server, &query), expected, "{query}");
            let mut reversed = list(&server, &format!("{query}&reverse=true"));
            reversed.reverse();
            assert_eq!(reversed, expected, "{query} in reverse");
        }
    }
    let after_cursor = get(&server, &format!("kv/?cursor={inside}"));
    assert_eq!(strings(&after_cursor["results"], Some("key")), [AFTER_PARTS]);
    assert_eq!(get(&server, "kv/?count_only=true")["count"], 3);
    for query in [format!("cursor={start}"), "initial=true".into()] {
        let feed = get(&server, &format!("changes/?{query}"));
        assert_eq!(strings(&feed["changes"], Some("key")), all, "{query}");
    }
    for options in [&["export"][..], &["export", "--with-metadata"]] {
        let exported = expect_exit(&server.client(options, b""), 0);
        assert_eq!(exported.lines().count(), 3, "{exported}");
        assert!(!exported.contains("kv-part:") && !exported.contains("tree"), "{exported}");
    }

    for (range, count) in [(format!("prefix={HIGH}kv-part:"), 0), (format!("prefix={HIGH}"), 2)] {
        assert_eq!(call(&server, &format!("DELETE kv/?{range}"), &Value::Null)["deleted"], count);
    }
    assert_eq!(get(&server, "elements/set/?limit=1000")["elements"], set["elements"]);
    server.stop();
}

/// Replaces the key `hash` with a paged hash, and returns the hash as a JSON object.
fn create_hash(server: &ServerProcess) -> Value {
    let fields: Vec<_> = (0..200).map(|n| (format!("field {n}"), "v".repeat(100))).collect();
    let body = json!({ "type": "hash", "elements": fields, "replace": true });
    call(server, "POST elements/hash/", &body);
    assert_eq!(get(server, "elements/hash/")["length"], 200, "the hash should be paged");
    fields.into_iter().collect()
}

#[test]
fn paged_hash_is_read_as_a_json_object() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let start = cursor(&changes(&server, ""));
    let object = create_hash(&server);
    let entry = get(&server, "kv/hash/");
    assert_eq!([&entry["value"], &entry["content_type"]], [&object, &json!("application/json")]);
    assert_eq!(get(&server, "kv/")["results"], json!([entry]));
    let many = call(&server, "POST read/", &json!({ "keys": ["hash", "missing"] }));
    assert_eq!(many["results"], json!([entry, null]));
    for query in [format!("cursor={start}"), "initial=true".into()] {
        let change = &get(&server, &format!("changes/?{query}"))["changes"][0];
        assert_eq!([&change["value"], &change["content_type"]], [&object, &entry["content_type"]]);
        let change = &get(&server, &format!("changes/?{query}&keys_only=true"))["changes"][0];
        assert_eq!(change["content_type"], entry["content_type"], "{query}");
    }
    for query in ["keys_only=true", "keys_only=true&delimiter=/"] {
        let listed = &get(&server, &format!("kv/?{query}"))["results"][0];
        assert_eq!(
            [&listed["value"], &listed["content_type"]],
            [&Value::Null, &entry["content_type"]]
        );
    }

    let raw = request(&server, "GET kv/hash/?raw=true", "", &Value::Null);
    assert_eq!(json_body(&raw), object);
    let size = object.to_string().len();
    let head = request(&server, "HEAD kv/hash/?raw=true", "", &Value::Null);
    for header in [format!("content-length: {size}\r\n"), "content-type: application/json".into()] {
        assert!(head.to_lowercase().contains(&header), "{header} is missing from {head}");
    }
    let preview = &get(&server, "kv/?preview=10")["results"][0];
    assert_eq!([&preview["preview"], &preview["size"]], [&json!("{\"field 0\""), &json!(size)]);

    let revision = entry["revision"].as_u64().expect("a revision");
    for (line, header, tag, expected) in [
        ("GET kv/hash/", "If-None-Match", revision, "304"),
        ("GET kv/hash/", "If-Match", revision, "200"),
        ("DELETE kv/hash/", "If-Match", revision + 1, "412"),
        ("DELETE kv/hash/", "If-Match", revision, "204"),
    ] {
        let response = request(&server, line, &format!("{header}: \"{tag}\"\r\n"), &Value::Null);
        assert_eq!(status(&response), expected, "{line} with {header}: {tag}");
    }
    server.stop();
}

#[test]
fn paged_hash_can_be_patched() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let merge = json!({ "field 0": null, "count": 1 });
    let items = json!([{ "key": "hash", "merge": merge }, { "key": "patches", "increment": 1 }]);
    for (line, body) in [
        ("PATCH kv/hash/", json!({ "merge": merge })),
        ("POST kv/batch/", json!({ "items": items })),
    ] {
        let mut object = create_hash(&server);
        object.as_object_mut().expect("an object").remove("field 0");
        object["count"] = json!(1);
        let header = format!("Idempotency-Key: {}\r\n", encode(line));
        let response = request(&server, line, &header, &body);
        assert_eq!(status(&response), "200", "{response}");
        assert_eq!(get(&server, "kv/hash/")["value"], object, "{line}");

        // Repeat the request with the same idempotency key. The server must recognize the retry
        // both directly after the patch and after the key has been replaced with a new paged hash.
        for is_paged in [false, true] {
            if is_paged {
                object = create_hash(&server);
            }
            let retry = request(&server, line, &header, &body);
            assert!(retry.contains("idempotency-replayed: true"), "{line}: {retry:.400}");
            assert_eq!(get(&server, "kv/hash/")["value"], object, "{line}");
        }
    }
    assert_eq!(get(&server, "kv/patches/")["value"], 1);

    let object = create_hash(&server);
    let patch = json!({ "merge": merge });
    assert_eq!(status(&request(&server, "PATCH kv/hash/", "If-Match: \"1\"\r\n", &patch)), "412");
    assert_eq!(status(&request(&server, "PATCH kv/hash/", "", &json!({ "increment": 1 }))), "409");
    let expiring = call(&server, "PATCH kv/hash/", &json!({ "ttl": 3_600 }));
    assert!(expiring["expires_at"].is_string());
    assert_eq!([&expiring["value"], &get(&server, "kv/hash/")["value"]], [&object, &object]);
    server.stop();
}

#[test]
fn many_large_hashes_neither_block_the_feed_nor_exceed_the_limit_of_a_read() {
    let dir = TempDir::new().expect("a directory");
    let flags = ["--memory-mb", "64", "--redis-listen", "127.0.0.1:0"];
    let server = ServerProcess::start(&dir.path().join("data"), &flags);
    let keys: Vec<_> = (0..12).map(|number| format!("hash{number}")).collect();
    let hash = json!({ "type": "hash", "elements": [["field", "x".repeat(1_500_000)]] });
    for key in &keys {
        call(&server, &format!("POST elements/{key}/"), &hash);
    }
    let response = request(&server, "POST read/", "", &json!({ "keys": keys }));
    assert_eq!(status(&response), "413", "{response}");

    // One batch changes more hashes than fit into the memory budget.
    let start = cursor(&changes(&server, ""));
    let writes: Vec<_> = keys.iter().map(|key| format!("HSET {key} a b")).collect();
    let replies =
        RespClient::connect(&server).query(&format!("MULTI; {}; EXEC", writes.join("; ")));
    assert!(replies.ends_with(":1]"), "{replies}");
    let feed = get(&server, &format!("changes/?cursor={start}"));
    assert_eq!(strings(&feed["changes"], Some("key")), keys);
    server.stop();
}

/// A small set is not paginated, because its cursor could only be an offset. If a member were
/// removed between two requests, the later members would shift and the reader would miss one.
#[test]
fn small_set_is_returned_in_one_response_regardless_of_the_limit() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    call(&server, "POST elements/set/", &json!({ "type": "set", "elements": ["a", "b", "c"] }));
    let page = get(&server, "elements/set/?limit=2");
    assert_eq!((&page["elements"], &page["next_cursor"]), (&json!(["a", "b", "c"]), &Value::Null));
    server.stop();
}

#[test]
fn idempotency_key_of_an_append_belongs_to_its_collection() {
    let (server, _dir) = crate::support::resp_client::start(&[]);
    for (key, element, expected) in [
        ("a", "1", "200"),
        ("b", "2", "200"),
        ("a", "1", "200"),
        ("b", "2", "200"),
        ("b", "3", "422"),
    ] {
        let body = json!({ "type": "list", "elements": [element] });
        let response = request(
            &server,
            &format!("POST elements/{key}/"),
            "Idempotency-Key: photo-17\r\n",
            &body,
        );
        assert_eq!(status(&response), expected, "{response}");
        assert_eq!(get(&server, &format!("elements/{key}/"))["length"], 1);
    }
}

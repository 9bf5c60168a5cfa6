//! Tests the change feed with `initial=true`, which sends the existing entries and then their
//! changes, including for readers that disconnect partway through.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "the tests are plain functions that `test_each_backend!` calls"
)]

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    process::Stdio,
    sync::atomic::{AtomicBool, Ordering},
};

use serde_json::{Value, json};

use crate::{
    server::changes::{changes, cursor, next_event, open_event_stream_with_query},
    support::{
        backend::{Backend, test_each_backend},
        running::{ServerProcess, expect_exit, kvstore},
    },
};

test_each_backend!(
    small_store_arrives_in_one_response_followed_by_changes,
    reader_that_keeps_reconnecting_catches_up_during_writes,
    unavailable_cursor_resets_and_resends_all_entries,
    watch_with_initial_prints_existing_entries_first,
);

/// Stores one key for each number in the range, in a single batch.
fn fill(server: &ServerProcess, prefix: &str, numbers: std::ops::Range<usize>) {
    let lines: String = numbers
        .map(|number| format!("{{\"key\": \"{prefix}{number:04}\", \"value\": \"{number}\"}}\n"))
        .collect();
    expect_exit(&server.client(&["batch", "-"], lines.as_bytes()), 0);
}

/// Applies a page of changes to a local copy of the entries, as a client that mirrors the store
/// would.
fn apply_page(replica: &mut BTreeMap<String, Value>, page: &Value) {
    if page["reset"] == true {
        replica.clear();
    }
    for change in page["changes"].as_array().expect("a list") {
        let key = change["key"].as_str().expect("a key").to_owned();
        if change["type"] == "put" {
            replica.insert(key, change["value"].clone())
        } else {
            replica.remove(&key)
        };
    }
}

fn stored_entries(server: &ServerProcess, prefix: &str) -> BTreeMap<String, Value> {
    let lines = expect_exit(&server.client(&["list", prefix, "-o", "json"], b""), 0);
    let mut entries = BTreeMap::new();
    for line in lines.lines() {
        let mut entry: BTreeMap<String, Value> = serde_json::from_str(line).expect("JSON");
        let key =
            entry.remove("key").and_then(|key| key.as_str().map(str::to_owned)).expect("a key");
        entries.insert(key, entry.remove("value").expect("a value"));
    }
    entries
}

fn small_store_arrives_in_one_response_followed_by_changes(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    let empty = changes(&server, "initial=true");
    assert_eq!((&empty["changes"], &empty["current"]), (&json!([]), &json!(true)), "{empty}");
    expect_exit(&server.client(&["put", "todo:1", "write"], b""), 0);
    expect_exit(&server.client(&["put", "other", "x"], b""), 0);
    let first = changes(&server, "initial=true&prefix=todo:&wait=50");
    let [put] = &first["changes"].as_array().expect("a list")[..] else { panic!("{first}") };
    assert_eq!(
        (&put["type"], &put["key"], &put["value"], &put["version"]),
        (&json!("put"), &json!("todo:1"), &json!("write"), &json!(1))
    );
    assert_eq!((&first["current"], first.get("reset")), (&json!(true), None));
    expect_exit(&server.client(&["delete", "todo:1"], b""), 0);
    let second = changes(&server, &format!("initial=true&prefix=todo:&cursor={}", cursor(&first)));
    assert_eq!(
        (&second["changes"][0]["type"], &second["current"]),
        (&json!("delete"), &json!(true)),
        "{second}"
    );
    // The cursor also works for a request without `initial`.
    let plain = changes(&server, &format!("cursor={}", cursor(&first)));
    assert_eq!(
        (&plain["changes"][0]["type"], plain.get("current")),
        (&json!("delete"), None),
        "{plain}"
    );
    server.stop();
}

fn reader_that_keeps_reconnecting_catches_up_during_writes(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    fill(&server, "k", 0..1_000);
    let (is_caught_up, mut replica) = (AtomicBool::new(false), BTreeMap::new());
    let id = std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0.. {
                let numbers = (round * 137) % 1_000;
                fill(&server, "k", numbers..numbers + 3);
                fill(&server, "l", round..round + 1);
                expect_exit(
                    &server.client(&["delete", &format!("k{:04}", (round * 71) % 1_000)], b""),
                    0,
                );
                if is_caught_up.load(Ordering::SeqCst) {
                    break;
                }
            }
        });
        let (mut id, mut pages) = (String::new(), 0);
        loop {
            let resume_header =
                if id.is_empty() { String::new() } else { format!("Last-Event-ID: {id}\r\n") };
            let mut stream =
                open_event_stream_with_query(&server, "?initial=true&limit=10", &resume_header);
            for _ in 0..3 {
                let (next, page) = next_event(&mut stream);
                apply_page(&mut replica, &page);
                (id, pages) = (next, pages + 1);
                assert!(page.get("reset").is_none(), "{page}");
                if page["current"] == true {
                    is_caught_up.store(true, Ordering::SeqCst);
                    break;
                }
            }
            if is_caught_up.load(Ordering::SeqCst) {
                break id;
            }
            assert!(
                pages < 1_000,
                "the reader is not making progress: it has {} keys",
                replica.len()
            );
        }
    });
    // Catch up on the writes that happened since the last event.
    let mut page = changes(&server, &format!("initial=true&cursor={id}"));
    apply_page(&mut replica, &page);
    while page["current"] != true {
        page = changes(&server, &format!("initial=true&cursor={}", cursor(&page)));
        apply_page(&mut replica, &page);
    }
    assert_eq!(replica, stored_entries(&server, ""));
    server.stop();
}

fn unavailable_cursor_resets_and_resends_all_entries(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    fill(&server, "k", 0..30);
    let mut replica = BTreeMap::from([("gone".to_owned(), json!("x"))]);
    let first = changes(&server, "initial=true&limit=10&cursor=0-1-0-0-1-40");
    assert_eq!((&first["reset"], first.get("current")), (&json!(true), None), "{first}");
    apply_page(&mut replica, &first);
    let mut page = first;
    while page["current"] != true {
        page = changes(&server, &format!("initial=true&limit=10&cursor={}", cursor(&page)));
        assert_eq!(page.get("reset"), None, "{page}");
        apply_page(&mut replica, &page);
    }
    assert_eq!(replica, stored_entries(&server, ""));
    let rejected = server.http_get("/kv-store/v1/changes/?cursor=0-1-0-0-1-40");
    assert!(
        rejected.starts_with("HTTP/1.1 410 "),
        "without `initial`, an unavailable cursor must be rejected: {rejected}"
    );
    server.stop();
}

fn watch_with_initial_prints_existing_entries_first(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    fill(&server, "k", 0..2);
    let mut watch = kvstore(&["watch", "k", "--initial", "--url", &server.url])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut lines = BufReader::new(watch.stdout.take().expect("a pipe"))
        .lines()
        .map(|line| line.expect("a line"));
    assert_eq!(lines.by_ref().take(2).collect::<Vec<_>>(), ["put\tk0000\t0", "put\tk0001\t1"]);
    expect_exit(&server.client(&["delete", "k0000"], b""), 0);
    assert_eq!(lines.next().as_deref(), Some("delete\tk0000"));
    watch.kill().expect("the watch is running");
    watch.wait().expect("the watch exits");
    server.stop();
}

#[test]
fn keys_only_omits_the_values_of_existing_entries() {
    let (server, _storage) = Backend::Embedded.start(&[]);
    fill(&server, "k", 0..1);
    let page = changes(&server, "initial=true&keys_only=true");
    let put = &page["changes"][0];
    assert!(put["key"] == "k0000" && put.get("value").is_none(), "{page}");
    server.stop();
}

#[test]
fn watch_prints_one_json_object_for_each_change() {
    let (server, _storage) = Backend::Embedded.start(&[]);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    let mut watch = kvstore(&["watch", "--initial", "-o", "json", "--url", &server.url])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut printed = BufReader::new(watch.stdout.take().expect("a pipe"))
        .lines()
        .map(|line| serde_json::from_str::<Value>(&line.expect("a line")).expect("JSON"));

    let put = printed.next().expect("a change");
    assert!(put["type"] == "put" && put["key"] == "k" && put["value"] == "v", "{put}");
    let revision = server.revision("k") + 1;
    expect_exit(&server.client(&["delete", "k"], b""), 0);
    assert_eq!(printed.next(), Some(json!({ "type": "delete", "key": "k", "revision": revision })));

    watch.kill().expect("the watch is running");
    watch.wait().expect("the watch exits");
    server.stop();
}

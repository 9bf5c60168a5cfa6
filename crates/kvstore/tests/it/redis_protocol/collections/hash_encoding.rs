//! Tests that a hash is paged because of its size, whatever its history and contents.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use serde_json::{Value, json};

use crate::{
    server::collections::{call, get, request},
    support::{
        backend::{Backend, TestDatabase, test_each_backend},
        collections::{add, assert_intact, element, succeed, with_workers},
        resp_client::{LISTEN, RespClient, WireReply, start},
        running::{ServerProcess, expect_exit},
    },
};

test_each_backend!(patches_of_a_busy_hash_keep_it_paged, watcher_follows_a_busy_hash);

fn is_paged(server: &ServerProcess, key: &str) -> bool {
    server.http_get(&format!("/kv-store/v1/elements/{key}/?limit=1")).starts_with("HTTP/1.1 200")
}

#[test]
fn imported_hash_is_paged_and_a_document_is_converted_by_a_redis_write() {
    let (source, _dir) = start(&[]);
    succeed(
        &mut RespClient::connect(&source),
        &format!("{}; EXPIREAT h 2000000000", add("hash", "h", 0..2_500)),
    );
    let object = get(&source, "kv/h/")["value"].take();
    call(&source, "PUT kv/text/", &json!({ "value": object }));
    for options in [&[][..], &["--with-metadata"]] {
        let lines = expect_exit(&source.client(&[&["export"], options].concat(), b""), 0);
        assert!(lines.lines().all(|line| line.parse::<Value>().expect("JSON")["value"] == object));
        let (target, _dir) = start(&[]);
        let output = target.client(&[&["import", "-"], options].concat(), lines.as_bytes());
        assert_eq!(expect_exit(&output, 0), "2 entries stored\n");
        assert_eq!(["h", "text"].map(|key| is_paged(&target, key)), [options.is_empty(), false]);
        let mut wire = RespClient::connect(&target);
        for key in ["h", "text"] {
            succeed(&mut wire, &add("hash", key, 2_500..2_501));
            assert!(is_paged(&target, key), "{key} with {options:?}");
            assert_intact(&mut wire, "hash", key, 2_501);
        }
        assert_eq!(wire.query("EXPIRETIME h"), ":2000000000");
    }
    succeed(&mut RespClient::connect(&source), "PERSIST h");
    expect_exit(&source.client(&["batch"], &source.client(&["export"], b"").stdout), 0);
}

#[test]
fn binary_field_has_the_size_limit_of_a_string() {
    let (server, _dir) = start(&["--max-value-bytes", "100000"]);
    let (mut wire, value) = (RespClient::connect(&server), vec![0xff; 100_000]);
    succeed(&mut wire, "HSET old a 1; EXPIRE old 900");
    for (command, key) in [(&b"HSET"[..], b"new"), (b"HSET", b"old"), (b"HSETNX", b"set")] {
        assert_eq!(wire.call(&[command, key, b"data", &value]).to_string(), ":1");
        assert!(wire.call(&[b"HGET", key, b"data"]) == WireReply::Bulk(value.clone()));
    }
    assert_eq!(wire.query("HGET old a; PERSIST old"), "1; :1");
    let response = request(&server, "PATCH kv/old/", "", &json!({ "merge": { "a": "2" } }));
    assert!(response.contains(" 413 ") && response.contains("100000"), "{response}");
}

/// Runs `main` while three clients increment a field of the paged hash `h` and write another key.
fn while_busy(server: &ServerProcess, main: impl FnOnce()) {
    succeed(&mut RespClient::connect(server), &add("hash", "h", 0..5_000));
    let writers = [(); 3].map(|()| {
        let mut wire = RespClient::connect(server);
        move || drop(succeed(&mut wire, "MULTI; HINCRBY h count 1; INCR other; EXEC"))
    });
    with_workers(writers, main);
}

fn patches_of_a_busy_hash_keep_it_paged(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let patch = |number: usize| {
        let merge = json!({ element(number): null, element(9): "é", format!("new{number}"): "\n" });
        call(&server, "PATCH kv/h/", &json!({ "merge": merge }))
    };
    while_busy(&server, || (0..3).for_each(|number| drop(patch(number))));
    assert!(patch(3) == get(&server, "kv/h/") && is_paged(&server, "h"));
    let mut wire = RespClient::connect(&server);
    let read = format!("HLEN h; HMGET h {} {} new0", element(0), element(9));
    assert_eq!(wire.query(&read), ":5001; [nil é \n]");
    assert_eq!(wire.query("HGET h count"), wire.query("GET other"));
}

fn watcher_follows_a_busy_hash(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    while_busy(&server, || {
        let (mut page, mut states) = (get(&server, "changes/"), 0);
        for _ in 0..20 {
            let cursor = page["next_cursor"].as_str().expect("a cursor");
            page = get(&server, &format!("changes/?cursor={cursor}&wait=10"));
            let changes = page["changes"].as_array().expect("changes");
            assert!(changes.is_sorted_by_key(|change| change["revision"].as_u64()));
            for hash in changes.iter().filter(|change| change["key"] == "h") {
                let is_counter =
                    |c: &&Value| c["key"] == "other" && c["revision"] == hash["revision"];
                let count =
                    changes.iter().find(is_counter).expect("the batch")["value"].to_string();
                assert_eq!(hash["value"]["count"], count);
                states += 1;
            }
        }
        assert!(states >= 5, "only {states} of 20 pages had the hash");
    });
}

#[test]
fn document_stays_writable_if_its_pages_do_not_fit_into_memory() {
    let (server, _dir) = start(&["--memory-mb", "64"]);
    let mut wire = RespClient::connect(&server);
    let object: Value = (0..45_000).map(|number| (format!("f{number}"), "x")).collect();
    call(&server, "PUT kv/h/", &json!({ "value": object }));
    assert_eq!(wire.query("HSET h a 1; HDEL h f0"), ":1; :1");
    let reply = wire.query(&add("set", "s", 0..50_000));
    assert!(reply.starts_with("-ERR"), "{reply}");
}

#[test]
fn busy_hash_is_read_on_another_postgres_node() {
    let database = TestDatabase::create();
    let [writer, reader] = [(); 2].map(|()| database.start_node(&LISTEN));
    let ([mut wire, mut other], large) =
        ([&writer, &reader].map(RespClient::connect), "x".repeat(20_000));
    (0..30).for_each(|field| drop(succeed(&mut wire, &format!("HSET h {field} 0{large} n 0"))));
    let mut count = 0;
    let write = || {
        count += 1;
        succeed(&mut wire, &format!("HSET h 0 {count}{large} n {count}"));
    };
    with_workers([write], || {
        for _ in 0..15 {
            let replied = succeed(&mut other, "GET h").parse().expect("JSON");
            for hash in [get(&reader, "kv/h/")["value"].take(), replied] {
                assert_eq!(
                    hash["0"].as_str().map(|text| text.trim_end_matches('x')),
                    hash["n"].as_str()
                );
            }
        }
    });
}

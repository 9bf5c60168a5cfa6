//! Checks that the Rust client and the command line return the bytes that were written, and never
//! the placeholder of a large collection.

use std::{
    ffi::OsStr,
    io::{BufRead, BufReader},
    os::unix::ffi::OsStrExt,
    process::Stdio,
};

use kvstore_client::{BatchItem, Bytes, Change, Client, Key, PageQuery, PutOptions, redis_bytes};
use serde_json::{Value, json};

use crate::support::{
    resp_client::{RespClient, assert_starts_with, start},
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

const KINDS: [&str; 5] = ["hash", "list", "set", "stream", "zset"];
/// With these flags, the hash of [`create_large_collections`] is too large for a JSON object.
const SMALL_LIMITS: [&str; 4] = ["--max-value-bytes", "20000", "--hash-document-max-kb", "1"];

fn samples() -> Vec<Vec<u8>> {
    let short: [&[u8]; 8] =
        [b"", b"OK", b"T0s=", b"\x08\x01", b"\xff\0", b"\xed\xa0\xbc", b"\xef\xbb\xbfa", b"\\xff"];
    let mut samples = Vec::from_iter(short.map(<[u8]>::to_vec));
    samples.push((0..=u8::MAX).cycle().take(100_000).collect());
    samples.push("é\u{fffd}".repeat(20_000).into_bytes());
    samples
}

/// Creates a large collection of each kind, whose key is the name of that kind.
fn create_large_collections(server: &ServerProcess) {
    let mut wire = RespClient::connect(server);
    let padding = "x".repeat(200);
    let commands = (0..130).map(|n| {
        format!(
            "HSET hash {n} {padding}; RPUSH list {n}; SADD set {n}; XADD stream * f {n}; \
             ZADD zset {n} {n}"
        )
    });
    wire.query(&Vec::from_iter(commands).join("; "));
}

#[tokio::test]
async fn rust_client_returns_the_bytes_that_it_wrote() {
    let (server, _dir) = start(&[]);
    let client = Client::new(&server.url, None).unwrap();
    let keys = ["k:batch", "k:put", "k:redis"].map(|name| Key::new(name).unwrap());
    for sample in samples() {
        let value = Bytes::from(sample.clone());
        let item =
            BatchItem { key: keys[0].clone(), value: value.clone(), ttl: None, condition: None };
        client.batch(&[item], None).await.unwrap();
        client.put(&keys[1], value.clone(), &PutOptions::default()).await.unwrap();
        assert_eq!(client.redis(&[b"SET".as_slice(), b"k:redis", &sample]).await.unwrap(), "OK");

        let mut entries = client.pages(&PageQuery::default()).next_page().await.unwrap().unwrap();
        entries.extend(client.read_many(&keys).await.unwrap().into_iter().flatten());
        for key in &keys {
            entries.extend(client.get(key).await.unwrap());
            assert_eq!(client.get_raw(key).await.unwrap().unwrap().value, value);
            let reply = client.redis(&["GET", key.as_str()]).await.unwrap();
            assert_eq!(redis_bytes(&reply).unwrap(), sample);
            assert_eq!(reply.as_str(), str::from_utf8(&sample).ok());
        }
        let values = Vec::from_iter(entries.into_iter().filter_map(|entry| entry.value));
        assert_eq!(values, vec![value; 9]);

        client.redis(&[b"RPUSH".as_slice(), b"\xfe", &sample]).await.unwrap();
        let popped = client.redis(&[b"LMPOP".as_slice(), b"1", b"\xfe", b"LEFT"]).await.unwrap();
        assert_eq!(popped[0], json!({ "base64": "/g==" }));
        assert_eq!(redis_bytes(&popped[1][0]).unwrap(), sample);
    }
}

#[test]
fn redis_command_keeps_binary_arguments_and_replies() {
    let (server, _dir) = start(&[]);
    let redis = |arguments: &[&str]| expect_exit(&server.client(arguments, b""), 0);
    RespClient::connect(&server).call(&[b"RPUSH", b"jobs", b"\xff\0a", b"\\xff", b"\xff\0"]);
    assert_eq!(redis(&["redis", "LPOP", "jobs"]), "\\xff\\u{0}a\n");
    assert_eq!(redis(&["redis", "LINDEX", "jobs", "0"]), "\\\\xff\n");
    let popped = redis(&["redis", "-o", "json", "LPOP", "jobs", "2"]);
    let popped: Value = serde_json::from_str(&popped).unwrap();
    assert_eq!(popped, json!({ "result": ["\\xff", { "base64": "/wA=" }] }));

    let mut set = kvstore(&["redis", "--url", &server.url, "SET", "k"]);
    set.arg(OsStr::from_bytes(b"\xff\x01"));
    assert_eq!(expect_exit(&run(set, b""), 0), "OK\n");
    assert_eq!(server.client(&["get", "k"], b"").stdout, b"\xff\x01");
}

#[test]
fn bytes_parameter_is_stored_but_not_served() {
    let (server, _dir) = start(&[]);
    for name in ["application/octet-stream", "application/x-www-form-urlencoded", "text/csv"] {
        let marked = format!("{name}; kvstore=bytes");
        expect_exit(&server.client(&["put", "k", "a", "--content-type", &marked], b""), 0);
        assert!(server.http_get("/kv-store/v1/kv/k/").contains(&marked), "{name}");
        let raw = server.http_get("/kv-store/v1/kv/k/?raw=true");
        assert!(raw.contains(&format!("content-type: {name}\r\n")), "{raw}");
    }
}

#[test]
fn raw_read_of_a_large_collection_is_refused() {
    let (server, _dir) = start(&SMALL_LIMITS);
    create_large_collections(&server);
    RespClient::connect(&server).query(r#"RPUSH small a; SET text {"tree":"a","length":1}"#);
    for method in ["GET", "HEAD"] {
        for (query, headers) in [
            ("?raw=true", ""),
            ("?raw=true", "Range: bytes=0-9\r\n"),
            ("?raw=true", "If-None-Match: *\r\n"),
            ("", "Accept: application/octet-stream\r\n"),
        ] {
            for kind in KINDS {
                let request = format!("{method} /kv-store/v1/kv/{kind}/{query}");
                assert_starts_with(&server.http(&request, headers, ""), "HTTP/1.1 409");
            }
        }
        for key in ["small", "text"] {
            let request = format!("{method} /kv-store/v1/kv/{key}/?raw=true");
            assert_starts_with(&server.http(&request, "", ""), "HTTP/1.1 200");
        }
    }
}

#[test]
fn command_line_never_prints_a_placeholder() {
    let (server, _dir) = start(&SMALL_LIMITS);
    create_large_collections(&server);
    for kind in KINDS {
        assert_eq!(expect_exit(&server.client(&["get", kind], b""), 0).lines().count(), 130);
        for format in ["raw", "json"] {
            let output = server.client(&["get", kind, "-o", format], b"");
            assert_eq!(expect_exit(&output, 2), "");
            let message = text(&output.stderr);
            assert!(
                message.contains("omit --output") && !message.contains("try again"),
                "{message}"
            );
        }
    }

    for (command, expected) in [
        ("list", "(list with 130 elements)"),
        ("list -o table", "(list with 130 el"),
        ("list -o json", r#""key":"list","length":130,"#),
        ("get list set", "(list with 130 elements)"),
        ("get list set -o json", r#""key":"list","length":130,"#),
    ] {
        let printed = expect_exit(&server.client(&Vec::from_iter(command.split(' ')), b""), 0);
        assert!(printed.contains(expected) && !printed.contains("tree"), "{command}: {printed}");
    }

    for (format, expected) in
        [("plain", "\t(list with 130 elements)"), ("json", r#""length":130,"#)]
    {
        let arguments = ["watch", "list", "--initial", "-o", format, "--url", &server.url];
        let mut watch = kvstore(&arguments).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(watch.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        watch.kill().unwrap();
        watch.wait().unwrap();
        assert!(line.contains(expected) && !line.contains("tree"), "{line}");
    }
}

#[tokio::test]
async fn rust_client_marks_a_large_collection() {
    let (server, _dir) = start(&SMALL_LIMITS);
    create_large_collections(&server);
    let client = Client::new(&server.url, None).unwrap();
    let keys = KINDS.map(|name| Key::new(name).unwrap());
    for key in &keys {
        assert_eq!(client.get(key).await.unwrap_err().status(), Some(409));
        assert_eq!(client.get_raw(key).await.unwrap_err().status(), Some(409));
    }

    let mut entries = client.pages(&PageQuery::default()).next_page().await.unwrap().unwrap();
    entries.extend(client.read_many(&keys).await.unwrap().into_iter().flatten());
    let mut changes = client.changes(None, false, None).from_beginning();
    while !changes.is_current() {
        for change in changes.next().await.unwrap() {
            let Change::Put(entry) = change else { panic!("{change:?}") };
            entries.push(entry);
        }
    }

    assert!(entries.len() >= 3 * KINDS.len());
    for entry in entries {
        let collection = entry.large_collection.unwrap();
        assert_eq!((collection.kind.name(), collection.length), (entry.key.as_str(), 130));
        assert_eq!(entry.value, None);
    }
}

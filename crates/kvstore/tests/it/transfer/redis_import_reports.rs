//! Tests that an import reports an empty source, a wrong server and the number of keys.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpListener,
};

use serde_json::json;

use super::{redis_exact_imports::rdb, redis_migration::import};
use crate::support::resp_client::{RespClient, port, start};

#[test]
fn source_without_entries_causes_a_warning() {
    let (server, dir) = start(&[]);
    let file = dir.path().join("input");
    let check = |arguments: &[&str], input: &[u8], warning: &str| {
        for mode in [&[][..], &["--dry-run"]] {
            let (stdout, stderr) = import(&server, &[arguments, mode].concat(), input, 0);
            assert!(
                stdout.starts_with("0 ") && stderr.contains(warning),
                "{input:?}: {stdout}{stderr}"
            );
        }
    };
    for input in [
        &b""[..],
        b" \r\n\n",
        b"\xef\xbb\xbf",
        b"\xff\xfe",
        b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0",
        b"key,value\n",
        b"[]",
        b"{}",
        br#"{"items":[]}"#,
        br#"{"header":{"revision":1}}"#,
        &rdb(&[b"REDIS0009"]),
    ] {
        std::fs::write(&file, input).unwrap();
        check(&["-"], input, "the input is empty");
        check(&[file.to_str().unwrap()], b"", "the input is empty");
    }
    let url = format!("redis://127.0.0.1:{}", port(&server));
    check(&["--from-redis", &url], b"", "database is empty");
    check(&["-", "--match", "b*"], &rdb(&[b"REDIS0009\0\x01a\x011"]), "no key matches");
}

#[test]
fn collection_is_counted_as_one_key() {
    let ((source, _source_dir), (target, _target_dir)) = (start(&[]), start(&[]));
    RespClient::connect(&source).query(&format!("RPUSH k{}", " a".repeat(5_000)));
    let url = format!("redis://127.0.0.1:{}", port(&source));
    let dump = json!({"db": 0, "key": "k", "type": "list", "value": vec!["a"; 5_000]});
    let summary = "1 read: 1 would be stored, 0 had expired, 0 can't be stored\n";
    for (arguments, input) in [
        (&["-"][..], rdb(&[b"REDIS0009\x01\x01k\x53\x88", &b"\x01a".repeat(5_000)])),
        (&["-"], dump.to_string().into_bytes()),
        (&["--from-redis", &url], Vec::new()),
    ] {
        let run = |option| import(&target, &[arguments, &[option]].concat(), &input, 0).0;
        assert_eq!(run("--dry-run"), summary);
        assert_eq!(run("-ojson"), "{\"entries\":1,\"expired\":0,\"lines\":1,\"skipped\":0}\n");
    }
    let export = source.client(&["export"], b"").stdout;
    assert_eq!(import(&target, &["-", "--dry-run"], &export, 0).0, summary);
}

#[test]
fn hash_whose_fields_have_all_expired_is_counted() {
    let (server, _dir) = start(&[]);
    let file = rdb(&[b"VALKEY080\x16\x01h\x01\x01a\x011", &5_i64.to_le_bytes()]);
    assert_eq!(import(&server, &["-"], &file, 0).0, "0 entries stored, 1 had expired\n");
}

#[test]
fn collection_that_fails_halfway_is_not_counted_as_stored() {
    let (server, _dir) = start(&[]);
    let url = mock_redis(&[
        ("SCAN", "*2\r\n+0\r\n*1\r\n$1\r\nk"),
        ("TYPE", "+set"),
        ("PTTL", ":-1"),
        ("SSCAN k 1", "-WRONGTYPE"),
        ("SSCAN k 0", &format!("*2\r\n+1\r\n*2000{}", "\r\n$1\r\na".repeat(2_000))),
    ]);
    assert_eq!(import(&server, &["--from-redis", &url], b"", 2).0, "0 entries stored, 1 skipped\n");
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), ":0");
}

#[test]
fn wrong_kind_of_server_is_named() {
    let (server, _dir) = start(&[]);
    for (url, cause) in [
        (mock_redis(&[("INFO", "+redis_mode:sentinel")]), "is a Redis Sentinel"),
        (mock_redis(&[("INFO", "+server_mode:sentinel")]), "is a Redis Sentinel"),
        (mock_redis(&[]) + "/1", "the address of its master"),
        (mock_redis(&[]), "a proxy or a Sentinel"),
        (server.url.replace("http", "redis+sentinel"), "the address of its master"),
        (mock_redis(&[("", "HTTP/1.1 400 Bad Request")]), "does not speak the Redis protocol"),
        (mock_redis(&[("", "ERROR")]), "does not speak the Redis protocol"),
    ] {
        let (_, stderr) = import(&server, &["--from-redis", &url], b"", 2);
        assert!(stderr.contains(cause), "{cause}: {stderr}");
    }
}

/// Serves one connection and returns its URL. Each reply is chosen by the start of the command.
pub(super) fn mock_redis(replies: &[(&'static str, &str)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("redis://{}", listener.local_addr().expect("an address"));
    let replies: Vec<_> = replies.iter().map(|&(start, reply)| (start, reply.to_owned())).collect();
    std::thread::spawn(move || -> Option<()> {
        let (stream, _) = listener.accept().ok()?;
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        loop {
            let count: usize = lines.next()?.strip_prefix('*')?.parse().ok()?;
            let command = (0..count).filter_map(|_| lines.nth(1)).collect::<Vec<_>>().join(" ");
            let reply = replies.iter().find(|(start, _)| command.starts_with(start));
            let reply = reply.map_or("-ERR unknown command", |(_, reply)| reply);
            (&stream).write_all(format!("{reply}\r\n").as_bytes()).ok()?;
        }
    });
    url
}

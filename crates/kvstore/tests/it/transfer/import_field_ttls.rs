//! Tests that an import keeps the TTLs of hash fields from every source, or fails.

use std::{io::Write, net::TcpListener};

use kvstore_testkit::RedisServer;
use serde_json::{Value, json};

use super::{
    import_foreign::redis_cli, redis_exact_imports::rdb, redis_import_reports::mock_redis,
    redis_migration::import,
};
use crate::support::{
    list_proxy::read_request,
    resp_client::{RespClient, port, start},
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

/// Deadlines in Unix milliseconds.
const FUTURE: &str = "4102444800123";
const PAST: &str = "5";

fn line(key: &str, replace: bool, elements: &Value) -> String {
    let append = json!({ "type": "hash", "replace": replace, "elements": elements });
    format!("{}\n", json!({ "key": key, "append": append }))
}

/// Returns the number of fields, followed by the deadlines of these fields.
fn deadlines(server: &ServerProcess, key: &str, fields: &str) -> String {
    let count = fields.split(' ').count();
    RespClient::connect(server)
        .query(&format!("HLEN {key}; HPEXPIRETIME {key} FIELDS {count} {fields}"))
}

fn fixture(server: &str) -> String {
    format!("{}/../transfer/tests/rdb/{server}.rdb", env!("CARGO_MANIFEST_DIR"))
}

/// Checks the hashes that `field-ttls.txt` creates, after their short TTLs have passed.
#[track_caller]
fn assert_has_fixture(server: &ServerProcess) {
    for (key, fields, expected) in [
        ("small", "plain expiring latest", ":4; [:-1 :4102444800123 :70368744177663]"),
        ("persisted", "a", ":1; [:-1]"),
        ("partly", "kept gone", ":1; [:-1 :-2]"),
        ("unpacked:partly", "kept later gone", ":2; [:-1 :4102444800123 :-2]"),
    ] {
        assert_eq!(deadlines(server, key, fields), expected, "{key}");
    }

    let fields: Vec<_> = (1..=1_100).map(|field| field.to_string()).collect();
    let times: Vec<_> = (1..=1_100_i64)
        .map(|field| format!(":{}", if field % 3 == 0 { 4_102_444_800_000 + field } else { -1 }))
        .collect();
    let expected = format!(":1100; [{}]", times.join(" "));
    assert_eq!(deadlines(server, "large", &fields.join(" ")), expected);

    let mut wire = RespClient::connect(server);
    let binary = wire.call(&[b"HPEXPIRETIME", b"small", b"FIELDS", b"1", b"bin\xff"]);
    assert_eq!(binary.to_string(), "[:4102444800456]");
    assert_eq!(wire.query("PEXPIRETIME small; DBSIZE"), ":4102444900000; :5");
    // A hash without field TTLs is an ordinary JSON object.
    assert_eq!(wire.query("GET persisted"), r#"{"a":"1"}"#);
}

#[test]
fn rdb_files_and_a_running_kvstore_keep_their_field_ttls() {
    for name in ["redis-8.8.0-field-ttls", "valkey-9.1.0-field-ttls"] {
        let (server, _dir) = start(&[]);
        let file = fixture(name);

        let (stdout, _) = import(&server, &[&file, "--dry-run"], b"", 0);
        assert_eq!(stdout, "7 read: 5 would be stored, 2 had expired, 0 can't be stored\n");
        let (stdout, stderr) = import(&server, &[&file], b"", 0);
        assert_eq!((&*stdout, &*stderr), ("5 entries stored, 2 had expired\n", ""));
        assert_has_fixture(&server);

        let (copy, _copy_dir) = start(&[]);
        import(&copy, &["--from-redis", &format!("redis://127.0.0.1:{}", port(&server))], b"", 0);
        assert_has_fixture(&copy);
    }
}

#[test]
fn running_redis_8_keeps_its_field_ttls() {
    let redis = RedisServer::start_version_8(&[]).expect("Redis 8");
    let script = include_str!("../../../../transfer/tests/rdb/field-ttls.txt");
    let commands: Vec<_> = script.lines().filter(|line| !line.starts_with('#')).collect();
    redis_cli(redis.port(), &[], commands.join("\n").as_bytes());

    let mut wire = RespClient::connect_to_port(redis.port());
    eventually("the last short TTL has passed", || {
        wire.query("HEXISTS unpacked:expired gone") == ":0"
    });
    wire.query("ACL SETUSER reader on >secret ~* +@read +@connection");

    let (server, _dir) = start(&[]);
    let (_, stderr) = import(&server, &["--from-redis", &redis.url(), "--dry-run"], b"", 0);
    assert!(!stderr.contains("HPEXPIREAT") && !stderr.contains("HPERSIST"), "{stderr}");
    import(&server, &["--from-redis", &redis.url()], b"", 0);
    assert_has_fixture(&server);

    // This user may not run INFO or TIME, so the import copies the remaining TTLs.
    let url = format!("redis://reader:secret@127.0.0.1:{}/0", redis.port());
    import(&server, &["--from-redis", &url, "--prefix", "copy:"], b"", 0);
    let found = deadlines(&server, "copy:small", "plain expiring");
    assert!(found.starts_with(":4; [:-1 :410244"), "{found}");
}

#[test]
fn rdb_file_of_redis_7_4_keeps_its_field_ttls() {
    let (server, _dir) = start(&[]);
    import(&server, &[&fixture("redis-7.4.7"), "--match", "*:ttl"], b"", 0);
    for key in ["hash:ttl", "big:hash:ttl"] {
        assert_eq!(deadlines(&server, key, "a b"), format!(":2; [:{FUTURE} :-1]"));
    }
}

#[test]
fn deadline_that_only_valkey_accepts_is_reduced_with_a_warning() {
    let (server, _dir) = start(&[]);
    let file = rdb(&[b"VALKEY080\x16\x01h\x01\x01a\x011", &i64::MAX.to_le_bytes()]);

    let (_, stderr) = import(&server, &["-"], &file, 0);
    assert!(stderr.contains("after 4199-11-24"), "{stderr}");
    assert_eq!(deadlines(&server, "h", "a"), ":1; [:70368744177663]");
}

#[test]
fn running_server_gives_the_deadlines_or_the_hash_is_reported() {
    let counted = "$30\r\n# Keyspace\ndb0:a=1,subexpiry=1";
    let none_counted = "$30\r\n# Keyspace\ndb0:a=1,subexpiry=0";
    let no_info = "-NOPERM";
    let unknown = "-ERR unknown command";
    let without_ttls = Some("[1 2]; [:-1 :-1]");

    for (info, reply, expected) in [
        (counted, "*2\r\n:-1\r\n:-2", Some("[1 nil]; [:-1 :-2]")),
        (none_counted, "*2\r\n:-1\r\n:0", Some("[1 nil]; [:-1 :-2]")),
        (counted, "*0", Some("[nil nil]; [:-2 :-2]")),
        (none_counted, "-NOPERM", None),
        (no_info, unknown, without_ttls),
        (no_info, "-NOPERM", None),
        (counted, "-NOPERM", None),
        (counted, unknown, None),
        (counted, "*1\r\n:-1", None),
    ] {
        let (server, _dir) = start(&[]);
        let url = mock_redis(&[
            ("INFO", info),
            ("SCAN", "*2\r\n+0\r\n*1\r\n$1\r\nh"),
            ("TYPE", "+hash"),
            ("PTTL", ":-1"),
            ("HSCAN", "*2\r\n+0\r\n*4\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$1\r\n2"),
            ("HPTTL h FIELDS 2 a b", reply),
            ("HPTTL", if reply == unknown { unknown } else { "-ERR wrong number of arguments" }),
        ]);

        let code = if expected.is_some() { 0 } else { 2 };
        let (_, stderr) = import(&server, &["--from-redis", &format!("{url}/0")], b"", code);
        assert_eq!(stderr.contains("\"h\" cannot be read"), expected.is_none(), "{stderr}");

        let found = RespClient::connect(&server).query("HMGET h a b; HPTTL h FIELDS 2 a b");
        assert_eq!(found, expected.unwrap_or("[nil nil]; [:-2 :-2]"), "{info:?} {reply:?}");
    }
}

#[test]
fn append_lines_keep_their_field_ttls_with_every_option() {
    let attached = "\u{1}".repeat(400_000);
    let input = [
        line("small", true, &json!([["a", "1"], ["b", "2", FUTURE], ["c", "3", PAST]])),
        line("attached", true, &json!([["a", "1"], ["b", attached, FUTURE]])),
        line("expired", true, &json!([["a", "1", PAST]])),
        line("expired", false, &json!([["b", "2", PAST]])),
        line("first-expired", true, &json!([["c", "3", PAST]])),
        line("first-expired", false, &json!([["a", "1"], ["b", "2", FUTURE]])),
        line("first-without-ttls", true, &json!([["a", "1"], ["c", "3", PAST]])),
        line("first-without-ttls", false, &json!([["b", "2", FUTURE]])),
    ]
    .concat();

    for options in [&["-"][..], &["-", "--with-metadata"]] {
        let (server, _dir) = start(&[]);
        let (stdout, _) = import(&server, &[options, &["--dry-run"]].concat(), input.as_bytes(), 0);
        assert_eq!(stdout, "5 read: 4 would be stored, 1 had expired, 0 can't be stored\n");

        let (stdout, _) = import(&server, options, input.as_bytes(), 0);
        assert_eq!(stdout, "4 entries stored, 1 had expired\n");
        for key in ["small", "attached", "first-expired", "first-without-ttls"] {
            let expected = format!(":2; [:-1 :{FUTURE} :-2]");
            assert_eq!(deadlines(&server, key, "a b c"), expected, "{key}");
        }
        assert_eq!(RespClient::connect(&server).query("EXISTS expired"), ":0");
    }
}

/// Writes the hash `h`, with this deadline in its second line.
fn write_two_lines(file: &str, deadline: &Value) {
    let first = line("h", true, &json!([["a", "1", FUTURE]]));
    let second = line("h", false, &json!([["b", "2", deadline]]));
    std::fs::write(file, first + &second).expect("a file");
}

#[test]
fn invalid_deadline_stops_the_import_which_resumes_inside_the_hash() {
    let (server, dir) = start(&[]);
    let path = dir.path().join("hash.ndjson");
    let file = path.to_str().expect("UTF-8");

    for deadline in [json!(5), json!(""), json!("+5"), json!("-1"), json!("70368744177664")] {
        write_two_lines(file, &deadline);
        for option in ["--dry-run", "--skip-invalid"] {
            let (_, stderr) = import(&server, &[file, option], b"", 2);
            assert!(stderr.contains("line 2: element 0 has an invalid expiry time"), "{stderr}");
        }
    }

    // Unlike a file, a pipe is stored up to its invalid line.
    let broken = std::fs::read(file).expect("a file");
    import(&server, &["-", &format!("--state={file}.import-state")], &broken, 2);

    write_two_lines(file, &json!(FUTURE));
    let (stdout, stderr) = import(&server, &[file, "--resume"], b"", 0);
    assert!(stderr.contains("resuming after line 1"), "{stderr}");
    assert_eq!(stdout, "1 entry stored\n");
    assert_eq!(deadlines(&server, "h", "a b"), format!(":2; [:{FUTURE} :{FUTURE}]"));
}

fn http_response(status: u16, media_type: &str, body: &Value) -> String {
    let body = body.to_string();
    format!(
        "HTTP/1.1 {status} Status\r\nContent-Type: {media_type}\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Starts an HTTP server and returns its URL. It accepts the import's connection check and its
/// question about a cache. It rejects the next `concurrent` requests, but only once all of them are waiting.
fn mock_server(status: u16, problem: &Value, concurrent: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let no_results = json!({ "results": [] });
    let rounds = [
        (1, http_response(200, "application/json", &no_results)),
        (1, http_response(200, "application/json", &json!({ "result": "" }))),
        (concurrent, http_response(status, "application/problem+json", problem)),
    ];

    std::thread::spawn(move || -> Option<()> {
        for (count, response) in rounds {
            let waiting: Vec<_> = listener.incoming().map_while(Result::ok).take(count).collect();
            for mut stream in waiting {
                read_request(&stream)?;
                stream.write_all(response.as_bytes()).ok()?;
            }
        }
        Some(())
    });
    url
}

/// The mock server responds only if the import sends all appends at the same time.
#[test]
fn small_hashes_are_sent_concurrently_and_a_refusal_stops_the_import() {
    const HASHES: usize = 16;
    let input: String = (0..HASHES)
        .map(|number| line(&format!("h{number}"), true, &json!([["a", "1", FUTURE]])))
        .collect();

    let problem = json!({
        "type": "urn:kvstore:problem:forbidden",
        "status": 403,
        "detail": "The token may not write.",
    });

    for options in [&[][..], &["--skip-invalid"], &["--with-metadata"]] {
        let url = mock_server(403, &problem, HASHES);
        let command = kvstore(&[&["import", "-", "--url", &url], options].concat());

        let output = run(command, input.as_bytes());
        let stderr = text(&output.stderr);
        assert!(stderr.contains("The token may not write"), "{options:?}: {stderr}");
        expect_exit(&output, 2);
    }
}

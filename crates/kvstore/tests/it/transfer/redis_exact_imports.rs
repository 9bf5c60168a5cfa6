//! Tests that an import which exits with 0 has stored exactly what its source contains.

use std::net::TcpListener;

use serde_json::json;

use super::redis_migration::import;
use crate::support::resp_client::{RespClient, port, start};

#[test]
fn database_that_info_does_not_list_yet_is_imported() {
    let ((source, _source_dir), (target, _target_dir)) = (start(&[]), start(&[]));
    // With this many keys, INFO reuses its previous count for a while.
    let lines: String = (0..20_000).map(|n| format!("{{\"key\":\"{n}\",\"value\":1}}\n")).collect();
    import(&source, &["-"], lines.as_bytes(), 0);
    RespClient::connect(&source).query("INFO; SELECT 2; RPUSH jobs a");
    let url = format!("redis://127.0.0.1:{}", port(&source));
    import(&target, &["--from-redis", &url, "--match", "jobs"], b"", 0);
    assert_eq!(RespClient::connect(&target).query("SELECT 2; LPOP jobs"), "+OK; a");
}

#[test]
fn db_parameter_selects_one_database() {
    let ((source, _source_dir), (target, _target_dir)) = (start(&[]), start(&[]));
    RespClient::connect(&source).query("SET a 0; SELECT 1; SET a 1");
    let url = |end| format!("redis://127.0.0.1:{}{end}", port(&source));
    for end in ["?db=1", "/?socket_timeout=5&db=1", "/1?db=1"] {
        assert_eq!(import(&target, &["--from-redis", &url(end)], b"", 0).0, "1 entry stored\n");
    }
    for end in ["/0?db=1", "?db=1&db=2", "?db=", "?db=-1", "?db=one"] {
        let (_, stderr) = import(&target, &["--from-redis", &url(end)], b"", 2);
        assert!(stderr.contains("must name one database"), "{end}: {stderr}");
    }
    assert_eq!(RespClient::connect(&target).query("GET a; SELECT 1; GET a"), "nil; +OK; 1");
}

/// Returns an RDB file without a checksum.
pub(super) fn rdb(parts: &[&[u8]]) -> Vec<u8> {
    [&parts.concat(), &b"\xff\0\0\0\0\0\0\0\0"[..]].concat()
}

#[test]
fn expired_hash_fields_are_dropped_in_every_layout() {
    let (server, _dir) = start(&[]);
    let [past, future, never] = [5, 4_102_444_800_000, -1].map(i64::to_le_bytes);
    let delay = 4_102_444_800_000_u64.to_be_bytes();
    let (a, b, c) = (b"\x01a\x011", b"\x01b\x012", b"\x01c\x013");
    let listpack = b"\x24\x24\0\0\0\x09\0\x81a\x02\x01\x01\x05\x01\x81b\x02\x02\x01\0\x01\x81c\x02\x03\x01\xf4";
    for file in [
        rdb(&[b"REDIS0012\x18\x01h", &past, b"\x03\x01", a, b"\0", b, b"\x81", &delay, c]),
        rdb(&[b"REDIS0012\x19\x01h", &past, listpack, &future, b"\x09\xff"]),
        rdb(&[b"VALKEY080\x16\x01h\x03", a, &past, b, &never, c, &future]),
    ] {
        import(&server, &["-"], &file, 0);
        assert_eq!(RespClient::connect(&server).query("HGETALL h; DEL h"), "[b 2 c 3]; :1");
    }
}

#[test]
fn base_of_an_append_only_file_needs_an_accepted_loss() {
    let (server, _dir) = start(&[]);
    let file = rdb(&[b"REDIS0010\xfa\x08aof-base\xc0\x01\0\x01a\x011"]);
    assert!(import(&server, &["-"], &file, 2).1.contains("lacks all later writes"));
    assert_eq!(RespClient::connect(&server).query("GET a"), "nil");
    import(&server, &["-", "--accept-loss", "unseen-keys"], &file, 0);
    assert_eq!(RespClient::connect(&server).query("GET a"), "1");
}

#[test]
fn expiry_times_are_stored_exactly() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for days in [1, 33 * 365, 1_000 * 365] {
        let millis = (jiff::Timestamp::now().as_second() + days * 86_400) * 1_000 + 123;
        let time = jiff::Timestamp::from_millisecond(millis).unwrap();
        let texts = [
            format!(r#"{{"key":"k","value":"v","expires_at":"{time}"}}"#),
            format!(r#"{{"key":"k","value":{{"a":"1"}},"expires_at":"{time}","paged":true}}"#),
            format!(
                r#"{{"key":"k","append":{{"type":"set","elements":["a"]}},"expires_at":"{time}"}}"#
            ),
            format!(r#"{{"k":{{"type":"list","value":["a"],"expireat":{millis}e-3}}}}"#),
            format!("Key,Value,Expires At\nk,v,{time}\n"),
            format!("key,value,expiresAt\nk,v,{time}\n"),
        ];
        let dump = rdb(&[b"REDIS0009\xfc", &millis.to_le_bytes(), b"\0\x01k\x01v"]);
        for input in texts.map(String::into_bytes).into_iter().chain([dump]) {
            import(&server, &["-"], &input, 0);
            let replies = wire.query("PEXPIRETIME k; DEL k");
            assert_eq!(replies, format!(":{millis}; :1"), "{}", input.escape_ascii());
        }
    }
}

#[test]
fn key_that_expired_during_a_dump_is_not_stored() {
    let (server, _dir) = start(&[]);
    let expired = r#"{"db":0,"key":"a","ttl":-2,"type":"string","value":"1"}"#;
    let other = r#"{"key":"b","value":"1"}"#;
    for lines in [[expired, other], [other, expired]] {
        let (stdout, _) = import(&server, &["-"], lines.join("\n").as_bytes(), 0);
        assert_eq!(stdout, "1 entry stored, 1 had expired\n");
    }
}

#[test]
fn near_match_of_a_format_is_rejected_with_its_cause() {
    let (server, _dir) = start(&[]);
    for (input, cause) in [
        (
            r#"{"a":{"type":"string","value":"1"},"z":{"type":"zset","value":[[1,"a"]]}}"#,
            "key \"z\"",
        ),
        (r#"{"a":{"type":"string","value":"1","ttl":"5"}}"#, "resembles a Redis dump"),
        (r#"[{"key":"a","flags":"0","value":"dGVh"}]"#, "from Consul"),
        (r#"[{"key":"a","value":"1","expiration_ttl":"60"}]"#, "from Cloudflare"),
    ] {
        let (_, stderr) = import(&server, &["-"], input.as_bytes(), 2);
        assert!(stderr.contains(cause), "{stderr}");
    }
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), ":0");
}

#[test]
fn date_from_deno_becomes_a_string() {
    let (server, _dir) = start(&[]);
    let value = r#"{"type":"object","value":{"at":{"type":"Date","value":"2026-01-02T03:04Z"}}}"#;
    let line = format!(r#"{{"key":[{{"type":"string","value":"post"}}],"value":{value}}}"#);
    import(&server, &["-"], line.as_bytes(), 0);
    assert_eq!(RespClient::connect(&server).query("HGET post at"), "2026-01-02T03:04Z");
}

/// A Redis TLS port closes a plain connection without a reply.
#[test]
fn closed_connection_suggests_tls() {
    let ((server, _dir), listener) = (start(&[]), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || drop(listener.accept()));
    let (_, stderr) = import(&server, &["--from-redis", &url], b"", 2);
    assert!(stderr.contains("rediss://"), "{stderr}");
}

#[test]
fn collection_with_a_rejected_element_is_skipped_as_a_whole() {
    let (server, dir) = start(&["--max-value-bytes", "1000"]);
    let mut wire = RespClient::connect(&server);
    let line = |key: &str, replace: bool, bytes: usize| {
        let append = json!({"type": "list", "replace": replace, "elements": ["x".repeat(bytes)]});
        format!("{}\n", json!({"key": key, "append": append}))
    };
    wire.query("RPUSH old a");
    let beginning = [
        line("old", true, 2_000),
        line("old", false, 1),
        line("jobs", true, 1),
        line("jobs", false, 2_000),
    ]
    .concat();
    let state = dir.path().join("state");
    let arguments = ["-", "--skip-invalid", "--resume", "--state", state.to_str().unwrap()];
    let (_, stderr) = import(&server, &arguments, format!("{beginning}cut off").as_bytes(), 2);
    assert!(stderr.contains("the whole collection \"jobs\" was skipped"), "{stderr}");
    let input = [beginning, line("jobs", false, 1), line("later", true, 1)].concat();
    assert_eq!(import(&server, &arguments, input.as_bytes(), 0).0, "1 entry stored, 2 skipped\n");
    // These elements extend an existing key, which must not be deleted.
    import(&server, &["-", "--skip-invalid"], line("old", false, 2_000).as_bytes(), 2);
    assert_eq!(wire.query("LRANGE old 0 -1; EXISTS jobs; LLEN later"), "[a]; :0; :1");
}

#[test]
fn scanned_sorted_set_is_written_in_score_order() {
    let ((source, _source_dir), (target, _target_dir)) = (start(&[]), start(&[]));
    let members: String = (0..5_000).map(|n| format!(" {n} member-{n}")).collect();
    RespClient::connect(&source).query(&format!("ZADD z{members}"));
    import(&target, &["--from-redis", &format!("redis://127.0.0.1:{}", port(&source))], b"", 0);
    // Any other order would split pages, so the tree would have more of them.
    let pages = [&source, &target].map(|server| {
        let entry = server.http_get("/kv-store/v1/kv/z/");
        let (_, rest) = entry.split_once(r#"\"length\""#).expect("a head");
        rest.split_once('}').expect("the end of the head").0.to_owned()
    });
    assert_eq!(pages[0], pages[1]);
}

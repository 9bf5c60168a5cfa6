//! Tests the hash commands with fields that really expire, and the stored forms that they leave.
//! `differential/redis_8.rs` compares their other replies with Redis.

use tempfile::TempDir;

use super::{
    access::{authenticate, run_token_command, start_with_root_token},
    backends::reset_cluster,
};
use crate::support::{
    backend::{Backend, test_each_backend},
    cluster_nodes::TestCluster,
    resp_client::{
        LISTEN, RespClient, SMALL_PAGES, WireReply, assert_starts_with, split_command, start,
    },
    running::{ServerProcess, eventually, expect_exit},
};

test_each_backend!(
    every_command_hides_an_expired_field_of_an_inline_hash,
    every_command_hides_an_expired_field_of_a_paged_hash,
    fields_expire_through_every_command_and_interface,
    commands_on_keys_keep_field_ttls,
);

/// A time in the year 2100, in milliseconds.
const FAR: &str = "4102444800000";
const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

/// Commands and their replies for a hash in which `kept` has no TTL, `gone` has expired, and `later`
/// expires at [`FAR`].
const WITH_ONE_EXPIRED_FIELD: &[(&str, &str)] = &[
    ("HGET h gone; HMGET h kept gone later; HEXISTS h gone; HSTRLEN h gone", "nil [1 nil 3] :0 :0"),
    ("HLEN h; HGETALL h; HKEYS h; HVALS h", ":2 [kept 1 later 3] [kept later] [1 3]"),
    ("HSCAN h 0; HSCAN h 0 NOVALUES", "[0 [kept 1 later 3]] [0 [kept later]]"),
    ("HSCAN h 1 MATCH gone", "[0 []]"),
    ("EVAL return#redis.call('HRANDFIELD','h',9) 0", ":2"),
    (
        "EVAL return(table.concat(redis.call('HRANDFIELD','h',-200)):find('gone')) 0; \
         EVAL return(table.concat(redis.call('HRANDFIELD','h',-200)):find('later')>0) 0",
        "nil :1",
    ),
    ("HTTL h FIELDS 1 gone; HEXPIRETIME h FIELDS 1 gone", "[:-2] [:-2]"),
    ("HPEXPIRETIME h FIELDS 3 kept gone later", "[:-1 :-2 :4102444800000]"),
    ("HSET h gone new; HTTL h FIELDS 1 gone; HLEN h", ":1 [:-1] :3"),
    ("HMSET h gone new; HTTL h FIELDS 1 gone", "+OK [:-1]"),
    ("HSETNX h gone new; HGET h gone; HTTL h FIELDS 1 gone", ":1 new [:-1]"),
    ("HINCRBY h gone 5; HTTL h FIELDS 1 gone", ":5 [:-1]"),
    ("HINCRBYFLOAT h gone 0.5; HTTL h FIELDS 1 gone", "0.5 [:-1]"),
    ("HDEL h gone; HLEN h", ":0 :2"),
    ("HDEL h kept later; EXISTS h", ":2 :0"),
    ("HEXPIRE h 9000 FIELDS 1 gone; HPEXPIRE h 0 FIELDS 1 gone; HLEN h", "[:-2] [:-2] :2"),
    ("HPEXPIREAT h 4102444800000 GT FIELDS 1 gone; HEXPIREAT h 1 FIELDS 1 gone", "[:-2] [:-2]"),
    ("HPERSIST h FIELDS 1 gone; HGET h gone", "[:-2] nil"),
    ("HSETEX h FXX FIELDS 1 gone new; HSETEX h FNX FIELDS 1 gone new", ":0 :1"),
    ("HSETEX h KEEPTTL FIELDS 1 gone new; HTTL h FIELDS 1 gone", ":1 [:-1]"),
    ("HGETEX h PERSIST FIELDS 1 gone; HGETEX h EX 9000 FIELDS 1 gone; HLEN h", "[nil] [nil] :2"),
    ("HGETDEL h FIELDS 2 gone kept; HLEN h", "[nil 1] :1"),
    ("COPY h c REPLACE; HGETALL c", ":1 [kept 1 later 3]"),
    ("RENAME h c; HGETALL c", "+OK [kept 1 later 3]"),
    ("MGET h", "[nil]"),
];

/// Commands and their replies for a hash with a TTL whose only field, `gone`, has expired.
const WITH_ONLY_AN_EXPIRED_FIELD: &[(&str, &str)] = &[
    ("HLEN h; HGETALL h; HSCAN h 0; HRANDFIELD h; HRANDFIELD h -3", ":0 [] [0 []] nil []"),
    ("HSET h new 1; TTL h; HGETALL h", ":1 :-1 [new 1]"),
    ("HSETEX h EX 9000 FIELDS 1 new 1; TTL h; HLEN h", ":1 :-1 :1"),
    ("HDEL h gone; EXISTS h", ":0 :0"),
    ("EXISTS h; TOUCH h; TYPE h; TTL h; PEXPIRETIME h; KEYS h", ":0 :0 +none :-2 :-2 []"),
    ("OBJECT ENCODING h; OBJECT REFCOUNT h; MEMORY USAGE h", "nil nil nil"),
    ("GET h; GETDEL h; STRLEN h; GETRANGE h 0 1; BITCOUNT h; LCS h h LEN", "nil nil :0  :0 :0"),
    ("LLEN h; SMEMBERS h; ZCARD h; XLEN h; SORT h", ":0 [] :0 :0 []"),
    ("EXPIRE h 9; PERSIST h; SET h 1 XX; COPY h c REPLACE; MOVE h 1", ":0 :0 nil :0 :0"),
    ("RENAME h c", "-ERR no such key"),
    ("DEL h; SCAN 0 MATCH h", ":0 [0 []]"),
    ("SET h 1 NX KEEPTTL; TTL h", "+OK :-1"),
    ("MSETNX h 1; GET h", ":1 1"),
    ("INCR h; TTL h", ":1 :-1"),
    ("RPUSH h a; TTL h; LRANGE h 0 -1", ":1 :-1 [a]"),
    ("SET c 1; RENAMENX c h; GET h", "+OK :1 1"),
];

/// Runs commands in `MULTI`, and returns their replies.
fn transaction(wire: &mut RespClient, commands: &str) -> Vec<String> {
    let block = format!("MULTI; {commands}; EXEC");
    let block: Vec<_> = block.split("; ").map(split_command).collect();

    match wire.pipeline(&block).expect("replies").pop().expect("the reply to EXEC") {
        WireReply::List(_, replies) => replies.iter().map(ToString::to_string).collect(),
        error => vec![error.to_string()],
    }
}

/// Returns the replies to commands that run after the field `gone` has expired, but before it is
/// reclaimed. Their transaction proves this with `probe`, whose reply changes only with the
/// deletion. If the background task was faster, the attempt is repeated.
fn before_reclaiming(wire: &mut RespClient, setup: &str, probe: &str, commands: &str) -> String {
    let setup = format!("DEL h; {setup}; HPEXPIRE h 1 FIELDS 1 gone; {probe}");
    let commands = format!("{probe}; HPTTL h FIELDS 1 gone; {commands}");

    let mut result = None;
    eventually("the commands run before the field is reclaimed", || {
        let stored = transaction(wire, &setup).pop().expect("a reply");
        eventually("the field expires", || wire.query("HPTTL h FIELDS 1 gone") == "[:-2]");

        let replies = transaction(wire, &commands).join(" ");
        result = replies.strip_prefix(&format!("{stored} [:-2] ")).map(str::to_owned);
        result.is_some()
    });
    result.expect("replies")
}

/// `preparation` decides the form of the hash. It may leave the field `padding`.
fn every_command_hides_an_expired_field(backend: Backend, preparation: &str) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    let start = format!("{preparation}; HSET h gone 2; HDEL h padding");

    let setup = format!("{start}; HSET h kept 1; HSETEX h PXAT {FAR} FIELDS 1 later 3");
    for (commands, expected) in WITH_ONE_EXPIRED_FIELD {
        let replies = before_reclaiming(&mut wire, &setup, "MEMORY USAGE h", commands);
        assert_eq!(replies, *expected, "{commands}");
    }

    let setup = format!("{start}; EXPIRE h 9000");
    for (commands, expected) in WITH_ONLY_AN_EXPIRED_FIELD {
        let replies = before_reclaiming(&mut wire, &setup, "SCAN 0 MATCH h", commands);
        assert_eq!(replies, *expected, "{commands}");
    }
}

fn every_command_hides_an_expired_field_of_an_inline_hash(backend: Backend) {
    every_command_hides_an_expired_field(backend, "HSET h padding small");
}

fn every_command_hides_an_expired_field_of_a_paged_hash(backend: Backend) {
    let preparation = format!("HSET h padding {}", "p".repeat(20_000));
    every_command_hides_an_expired_field(backend, &preparation);
}

/// Sets short TTLs through `writer`, and waits until `reader` no longer sees those fields.
fn fields_expire(writer: &ServerProcess, reader: &ServerProcess) {
    let mut wire = RespClient::connect(writer);
    wire.query("DEL h; HSET h kept 0 a 1 b 2 c 3 d 4 e 5 f 6");

    assert_eq!(
        wire.query(
            "HPEXPIRE h 20 FIELDS 1 a; HGETEX h PX 20 FIELDS 1 b; HSETEX h PX 20 FIELDS 1 new 1"
        ),
        "[:1]; [2]; :1"
    );
    assert_eq!(transaction(&mut wire, "HPEXPIRE h 500 FIELDS 1 c; HINCRBY h c 1"), ["[:1]", ":4"]);
    assert_eq!(wire.eval("return redis.call('HEXPIRE', 'h', 1, 'FIELDS', 1, 'd')"), "[:1]");
    assert_eq!(transaction(&mut wire, "HEXPIRE h 9000 FIELDS 1 e; HINCRBY h e 2"), ["[:1]", ":7"]);
    let over_http = writer.client(&["redis", "HGETEX", "h", "PX", "20", "FIELDS", "1", "f"], b"");
    assert_eq!(expect_exit(&over_http, 0), "6\n");

    let mut wire = RespClient::connect(reader);
    eventually("the fields expire", || wire.query("HGETALL h") == "[kept 0 e 7]");
}

fn fields_expire_through_every_command_and_interface(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    fields_expire(&server, &server);
}

#[test]
fn fields_expire_on_all_cluster_nodes() {
    let nodes = TestCluster::new(3);
    let servers = nodes.spawn_members(&LISTEN);
    reset_cluster(&servers);

    for (writer, reader) in servers.iter().zip(servers.iter().cycle().skip(1)) {
        let mut wire = RespClient::connect(writer);
        eventually("field TTLs are enabled", || wire.query("HTTL absent FIELDS 1 a") == "[:-2]");
        fields_expire(writer, reader);
    }
}

fn commands_on_keys_keep_field_ttls(backend: Backend) {
    let (server, _storage) = backend.start(&[&LISTEN[..], &SMALL_PAGES].concat());
    let mut wire = RespClient::connect(&server);
    let check = "HPEXPIRETIME c FIELDS 2 a t; PEXPIRETIME c; TYPE c; OBJECT ENCODING c";
    let expected = format!("[:-1 :{FAR}]; :4102444800001; +hash; hashtable");

    for value_bytes in [1, 2_000] {
        for commands in [
            "COPY h c; HPERSIST h FIELDS 1 t",
            "RENAME h c",
            "RENAMENX h c",
            "MOVE h 1; SELECT 1; COPY h c DB 0; SELECT 0",
            "RENAME h c; PERSIST c; PEXPIREAT c 4102444800001",
        ] {
            let value = "v".repeat(value_bytes);
            wire.query(&format!("FLUSHALL; HSET h a {value} t 2; PEXPIREAT h 4102444800001"));
            assert_eq!(wire.query(&format!("HPEXPIREAT h {FAR} FIELDS 1 t")), "[:1]");

            wire.query(commands);
            assert_eq!(wire.query(check), expected, "{commands} with {value_bytes} bytes");
            let size: usize = wire.query("MEMORY USAGE c")[1..].parse().expect("a size");
            assert!(size > value_bytes, "{size}");
        }
    }
}

#[test]
fn only_a_new_ttl_changes_the_stored_form() {
    for settings in [&[][..], &["--hash-document-max-kb", "0"]] {
        let (server, _dir) = start(settings);
        let mut wire = RespClient::connect(&server);

        // `GET` returns the text of a hash only if it does not use field TTLs.
        for (command, stored) in [
            ("HEXPIRE h 9000 FIELDS 1 absent", r#"{"a":"1","b":"2"}"#),
            ("HEXPIRE h 9000 XX FIELDS 1 a", r#"{"a":"1","b":"2"}"#),
            ("HEXPIRE h 9000 GT FIELDS 1 a", r#"{"a":"1","b":"2"}"#),
            ("HEXPIRE h 0 FIELDS 1 a", r#"{"b":"2"}"#),
            ("HPERSIST h FIELDS 1 a", r#"{"a":"1","b":"2"}"#),
            ("HGETEX h PERSIST FIELDS 1 a", r#"{"a":"1","b":"2"}"#),
            ("HGETEX h EX 9000 FIELDS 1 absent", r#"{"a":"1","b":"2"}"#),
            ("HGETEX h PXAT 1 FIELDS 1 a", r#"{"b":"2"}"#),
            ("HGETDEL h FIELDS 1 a", r#"{"b":"2"}"#),
            ("HSETEX h KEEPTTL FIELDS 1 a 3", r#"{"a":"3","b":"2"}"#),
            ("HSETEX h FNX EX 9000 FIELDS 1 a 3", r#"{"a":"1","b":"2"}"#),
            ("HSETEX h EXAT 1 FIELDS 2 a 3 c 4", r#"{"b":"2"}"#),
            ("HEXPIRE h 9000 LT FIELDS 1 a", WRONG_TYPE),
            ("HGETEX h EX 9000 FIELDS 1 a", WRONG_TYPE),
            ("HSETEX h EX 9000 FIELDS 1 c 3", WRONG_TYPE),
        ] {
            wire.query(&format!("DEL h; HSET h a 1 b 2; {command}"));
            assert_eq!(wire.query("GET h"), stored, "{command}");
        }
    }
}

#[test]
fn a_hash_with_other_json_values_cannot_get_a_ttl() {
    let (server, _dir) = start(&[]);
    let document = r#"{"number":1,"text":"a"}"#;
    let put = server.client(&["put", "h", "--content-type", "application/json", document], b"");
    expect_exit(&put, 0);
    let mut wire = RespClient::connect(&server);

    for command in [
        "HEXPIRE h 9000 FIELDS 1 text",
        "HGETEX h EX 9000 FIELDS 1 text",
        "HSETEX h EX 9000 FIELDS 1 new 1",
    ] {
        assert_starts_with(&wire.query(command), "-ERR this hash has JSON values that are not");
        assert_eq!(wire.query("GET h"), document);
    }

    assert_eq!(wire.query("HTTL h FIELDS 1 number; HGETEX h FIELDS 1 number"), "[:-1]; [1]");
    assert_eq!(wire.query("HSET h number 1; HEXPIRE h 9000 FIELDS 1 text"), ":0; [:1]");
}

#[test]
fn a_failed_command_changes_nothing_and_keeps_earlier_changes() {
    let (server, _dir) = start(&["--max-value-bytes", "5000"]);
    let mut wire = RespClient::connect(&server);
    let padding = "p".repeat(1_000);
    let failing = format!("HSETEX h EX 9000 FIELDS 2 a 9 large {}", "x".repeat(6_000));

    for preparation in ["HLEN h", "HEXPIRE h 9000 FIELDS 1 padding"] {
        wire.query(&format!("DEL h; HSET h padding {padding}; {preparation}"));

        let replies = wire.query(&format!("HSET h a 1; {failing}; HSET h b 2"));
        assert!(replies.starts_with(":1; -ERR ") && replies.ends_with("; :1"), "{replies}");
        wire.eval("redis.call('HEXPIRE', 'h', 9000, 'FIELDS', 1, 'b') error('failed')");

        assert_eq!(wire.query("HMGET h a b large; HTTL h FIELDS 2 a b"), "[1 2 nil]; [:-1 :-1]");
    }
}

#[test]
fn commands_that_may_write_need_the_permission_even_if_they_change_nothing() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let token = run_token_command(&server, "create reader --rights read");
    let mut wire = authenticate(&server, &token);

    assert_eq!(wire.query("HTTL h FIELDS 1 a"), "[:-2]");
    for command in [
        "HEXPIRE h 9000 FIELDS 1 a",
        "HPERSIST h FIELDS 1 a",
        "HSETEX h FXX FIELDS 1 a 1",
        "HGETEX h FIELDS 1 a",
        "HGETDEL h FIELDS 1 a",
    ] {
        assert_starts_with(&wire.query(command), "-NOPERM");
    }
}

//! Tests that HTTP and the Redis protocol share the same entries, and tests listings that span
//! several pages.

use std::collections::BTreeSet;

use crate::support::{
    resp_client::{RespClient, WireReply, assert_starts_with, split_command, start},
    running::{eventually, expect_exit},
};

#[test]
fn each_protocol_reads_the_writes_of_the_other() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let get = |key: &str| expect_exit(&server.client(&["get", key], b""), 0).trim().to_owned();
    wire.query(
        "SET text hello PX 9000500; HSET user name Ada; INCR visits; SELECT 3; SET text other; \
         SELECT 0",
    );
    assert_eq!(
        [get("text"), get("user"), get("visits"), get("db3:text")],
        ["hello", r#"{"name":"Ada"}"#, "1", "other"]
    );
    assert!(server.http_get("/kv-store/v1/kv/text/").contains("expires_at"));

    expect_exit(
        &server.client(
            &[
                "put",
                "document",
                "--content-type",
                "application/json",
                r#"{"age": 36.0, "tags": ["a"], "name": "Ada"}"#,
            ],
            b"",
        ),
        0,
    );
    assert_eq!(
        wire.query("TYPE document; HGETALL document; HSET document name Grace"),
        r#"+hash; [age 36.0 tags ["a"] name Ada]; :0"#
    );
    assert_eq!(wire.query("GET document"), r#"{"age":36.0,"tags":["a"],"name":"Grace"}"#);
    assert_starts_with(&wire.query("APPEND document x"), "-WRONGTYPE");
    assert_eq!(wire.query("SETRANGE visits 0 {}; TYPE visits"), ":2; +string");

    assert_eq!(
        wire.query("SET brief 1 PX 30; SET far 1 PXAT 9000000000000000000; PEXPIRETIME far"),
        "+OK; +OK; :253370764800000"
    );
    eventually("the key expires", || wire.query("EXISTS brief") == ":0");
    assert_eq!(
        wire.query("MULTI; CLIENT SETNAME me; EXEC; CLIENT GETNAME"),
        "+OK; +QUEUED; [+OK]; me"
    );
    wire.send(b"CLIENT REPLY OFF\nSET quiet 1\nGET quiet\nCLIENT REPLY ON\nCLIENT REPLY SKIP\nINCR quiet\nGET quiet\n").expect("sent");
    assert_eq!((wire.next(), wire.next()), ("+OK".into(), "2".into()));
    assert!(
        server
            .http_get("/metrics")
            .contains(r#"kvstore_redis_commands_total{command="append",result="error"} 1"#)
    );
    server.stop();
}

#[test]
fn a_json_number_stays_a_number_unless_it_is_edited_as_a_string() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    expect_exit(&server.client(&["put", "n", "--content-type", "application/json", "10"], b""), 0);
    for (commands, json) in [
        ("INCR n; DECRBY n 3", "8"),
        ("INCRBYFLOAT n 0.5", "8.5"),
        ("EXPIRE n 9000; GETEX n PERSIST; RENAME n m; COPY m n", "8.5"),
        ("INCRBYFLOAT n 1e200", "1e200"),
        ("DEL n; INCR n; APPEND n 0", r#""10""#),
    ] {
        wire.query(commands);
        let entry = server.http_get("/kv-store/v1/kv/n/");
        assert!(entry.contains(&format!(r#""value":{json},"#)), "{commands}: {entry}");
    }
}

#[test]
fn listings_skip_other_databases_and_continue_across_pages() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let names: BTreeSet<String> = (0..12_000)
        .map(|number| format!("{}{number}", ["a", "db", "db1", "z"].get(number % 4).expect("one")))
        .collect();
    let sets: Vec<_> = names.iter().map(|name| split_command(&format!("SET {name} 1"))).collect();
    for database in ["SELECT 1", "SELECT 0"] {
        wire.query(database);
        wire.pipeline(&sets).expect("replies");
    }
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let WireReply::List(_, page) = wire.call(&[b"SCAN", cursor.as_bytes()]) else {
            panic!("SCAN {cursor} did not return a page")
        };
        let [next, WireReply::List(_, keys)] = &*page else { panic!("{page:?} is not a page") };
        found.extend(keys.iter().map(ToString::to_string));
        cursor = next.to_string();
        if cursor == "0" {
            break;
        }
    }
    assert!(found.iter().eq(&names), "{} of {} keys", found.len(), names.len());
    assert_eq!(
        wire.query("DBSIZE; KEYS z1199?; FLUSHDB; DBSIZE"),
        ":12000; [z11991 z11995 z11999]; +OK; :0"
    );
    assert_eq!(
        wire.query("INFO keyspace"),
        "# Keyspace\r\ndb1:keys=12000,expires=0,avg_ttl=0,subexpiry=0\r\n"
    );
}

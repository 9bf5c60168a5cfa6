//! Tests how commands select keys: ranges, several keys, mistaken patterns and binary names.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
};

use super::{
    patch_commands::{expect_stderr, succeeds},
    terminal::on_a_terminal,
};
use crate::support::{
    resp_client::{RespClient, start},
    running::{expect_exit, text},
};

#[test]
fn count_covers_every_page_of_a_range() {
    let (server, _dir) = start(&[]);
    assert_eq!(succeeds(&server, "count"), "0\n");
    let lines: String =
        (0..10_050).map(|n| format!("{{\"key\":\"k{n:05}\",\"value\":\"\"}}\n")).collect();
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    RespClient::connect(&server).query(&format!("RPUSH large{}", " element".repeat(2_000)));
    for (line, expected) in [
        ("count", "10051\n"),
        ("count k -o json", "{\"count\":10050}\n"),
        ("count --prefix k100", "50\n"),
        ("count --contains 1004", "11\n"),
        ("count --start k00010 --end k00019", "10\n"),
    ] {
        assert_eq!(succeeds(&server, line), expected, "{line}");
    }
    server.stop();
}

#[test]
fn get_and_delete_accept_several_keys() {
    let (server, _dir) = start(&[]);
    for line in ["put a 1\n2", "put b --json [2]", "put c 3"] {
        succeeds(&server, line);
    }
    assert_eq!(succeeds(&server, "get b a"), "b\t[2]\na\t1\\n2\n");
    assert_eq!(succeeds(&server, "get a b c -o json"), succeeds(&server, "list -o json"));
    assert_eq!(
        expect_stderr(&server, "get x c y", 1, r#"2 keys do not exist: "x", "y""#),
        "c\t3\n"
    );
    expect_stderr(&server, "get a b -o raw", 2, "exactly one key");
    expect_stderr(&server, &format!("get{}", " a".repeat(1_001)), 2, "the limit is 1000");
    expect_stderr(&server, "delete a b --if-match 1", 2, "exactly one key");
    for _ in 0..2 {
        let deleted = succeeds(&server, "delete a b a --idempotency-key once");
        assert_eq!(deleted, "deleted \"a\"\ndeleted \"b\"\n");
    }
    let deleted = expect_stderr(&server, "delete a c -o json", 1, r#""kind":"key-not-found""#);
    assert!(deleted.contains(r#""key":"c""#) && deleted.lines().count() == 1, "{deleted}");
    assert_eq!(succeeds(&server, "count"), "0\n");
    server.stop();
}

#[test]
fn pattern_that_matches_nothing_gets_a_hint() {
    let (server, _dir) = start(&[]);
    succeeds(&server, "put user:1 Ada");
    for (line, hint, stdout) in [
        ("list user:*", "hint: 'user:*' is matched literally", ""),
        ("list --prefix user:*", "omit the *", ""),
        ("list *:1", "--contains", ""),
        ("count user:?", "patterns are not supported", "0\n"),
        ("delete --prefix user:*", "omit the *", "deleted 0 keys\n"),
    ] {
        assert_eq!(expect_stderr(&server, line, 0, hint), stdout, "{line}");
    }
    assert!(on_a_terminal(&server, "list 'user:*'").contains("omit the *"));
    assert_eq!(text(&server.client(&["list", "user:*", "-o", "json"], b"").stderr), "");
    succeeds(&server, "put user:* literal");
    for prefix in ["user:*", "nothing"] {
        assert_eq!(text(&server.client(&["list", prefix], b"").stderr), "", "{prefix}");
    }
    server.stop();
}

#[test]
fn binary_names_are_shown_as_escapes_and_can_be_addressed() {
    let (server, _dir) = start(&[]);
    let mut redis = RespClient::connect(&server);
    // Lua converts the decimal escapes to bytes.
    let script = r"redis.call('SET','id:\129\0','41');redis.call('HSET','h','f\131','\132');redis.call('RPUSH','l','e\133')";
    redis.query(&format!("EVAL {script} 0"));
    for (command, expected) in [
        ("list", r"id:\x81\x00"),
        ("list", r#"{"f\x83":"\x84"}"#),
        ("list -o plain", r"id:\x81\x00"),
        ("get h", r#"{"f\x83":"\x84"}"#),
        ("get l", r#""e\x85""#),
        ("get h l", r#"{"f\x83":"\x84"}"#),
    ] {
        let screen = on_a_terminal(&server, command);
        assert!(screen.contains(expected), "{command}: {screen}");
    }

    // Programs still get the stored name, which they can pass to any command.
    let stored = "id:\u{10fe81}\u{10fe00}";
    assert_eq!(succeeds(&server, "list id: -k"), format!("{stored}\n"));
    assert!(on_a_terminal(&server, "list id: -o json").contains(stored));
    assert_eq!(succeeds(&server, &format!("get {stored}")), "41");

    expect_stderr(&server, r"get id:\x81\x00", 1, "add --escaped");
    expect_stderr(&server, r"list id:\x81", 0, "add --escaped");
    expect_stderr(&server, r"get -e id:\x82", 1, r#"the key "id:\x82" does not exist"#);
    expect_stderr(&server, r"get -e id:\x8", 2, r"at \x8 is invalid");
    assert_eq!(succeeds(&server, r"incr --escaped id:\x81\x00"), "42\n");
    assert_eq!(succeeds(&server, r"count -e id:\x81"), "1\n");
    assert!(succeeds(&server, r"put -e id:\x81\x00 7").starts_with(r#"updated "id:\x81\x00" "#));
    assert_eq!(redis.query(r"EVAL return(redis.call('INCR','id:\129\0')) 0"), ":8");

    let line = format!(r"exec {} watch --initial -e 'id:\x81'", env!("CARGO_BIN_EXE_kvstore"));
    let mut watch = Command::new("timeout")
        .args(["120", "script", "--quiet", "--flush", "--command", &line, "/dev/null"])
        .env("KVSTORE_URL", &server.url)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("script starts");
    let mut screen = BufReader::new(watch.stdout.take().expect("stdout")).lines();
    let mut next_line = || screen.next().expect("a line").expect("UTF-8");
    assert_eq!(next_line().trim_end(), "put\tid:\\x81\\x00\t8");
    assert_eq!(succeeds(&server, r"delete -e id:\x81\x00"), "deleted \"id:\\x81\\x00\"\n");
    assert_eq!(next_line().trim_end(), "delete\tid:\\x81\\x00");
    watch.stdin.take().expect("stdin").write_all(b"\x03").expect("Ctrl-C is typed");
    watch.wait().expect("the watch ends");
    server.stop();
}

#[test]
fn deleting_a_prefix_needs_confirmation_and_keeps_other_keys() {
    let (server, _dir) = start(&[]);
    for line in ["put a/1 v", "put a/2 v", "put b v"] {
        succeeds(&server, line);
    }

    expect_stderr(&server, "delete --prefix a/", 2, "would delete 2 keys");
    expect_stderr(&server, "delete --prefix= --yes", 2, "must not be empty");
    assert_eq!(succeeds(&server, "count"), "3\n");

    let printed = succeeds(&server, "delete --prefix a/ --yes -o json");
    let summary: serde_json::Value = serde_json::from_str(&printed).expect("JSON");
    assert_eq!(summary, serde_json::json!({ "prefix": "a/", "deleted": 2 }));
    assert_eq!(succeeds(&server, "list -k"), "b\n");
    server.stop();
}

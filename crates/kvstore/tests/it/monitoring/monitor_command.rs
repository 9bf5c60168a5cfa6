//! Tests `MONITOR`: its lines, its permissions and its limits.

use kvstore_testkit::RedisServer;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    redis_protocol::access::{authenticate, run_token_command, start_with_root_token},
    support::{
        resp_client::{RespClient, assert_starts_with, port, split_command, start},
        running::{eventually, expect_exit, run},
    },
};

fn monitor(mut wire: RespClient) -> RespClient {
    assert_eq!(wire.query("MONITOR"), "+OK");
    wire
}

/// Reads a line, checks its time and address, and returns its database and its command.
fn next_command(monitor: &mut RespClient) -> String {
    let line = monitor.next();
    let (time, rest) = line.split_once(" [").expect("a time");
    let (seconds, micros) = time.split_once('.').expect("a fraction");
    assert!(seconds.parse::<u64>().is_ok() && micros.len() == 6, "{line}");
    let (database, rest) = rest.split_once(" 127.0.0.1:").expect("an address");
    format!("{database} {}", rest.split_once("] ").expect("a command").1)
}

#[test]
fn lines_match_those_of_redis() {
    let ((server, _dir), redis) = (start(&[]), RedisServer::start(&[]).expect("Redis"));
    for version in ["HELLO 2", "HELLO 3"] {
        let [ours, theirs] = [port(&server), redis.port()].map(|port| {
            let [mut watching, mut wire] = [port; 2].map(RespClient::connect_to_port);
            watching.query(version);
            let mut watching = monitor(watching);
            wire.call(&[b"SeT", b"bytes", &(0..=255).collect::<Vec<u8>>()]);
            wire.query(
                "GET a; GET b; NOTHING a; GET; AUTH user secret; SELECT 2; RPUSH l a; BLPOP l 0; \
                 MULTI; SET a 1; SELECT 3; INCR n; EXEC; MULTI; SET discarded 1; DISCARD; EVAL \
                 return(1) 0; PUBLISH c m; ECHO end",
            );
            let lines = std::iter::repeat_with(|| next_command(&mut watching));
            lines.take_while(|line| line != r#"3 "ECHO" "end""#).collect::<Vec<_>>()
        });
        assert_eq!(ours, theirs);
    }
}

#[test]
fn a_monitor_needs_admin_and_read_and_sees_no_token() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    assert_starts_with(&RespClient::connect(&server).query("MONITOR"), "-NOAUTH");
    for (permissions, missing) in [("read,write", "admin"), ("admin", "read")] {
        let token =
            run_token_command(&server, &format!("create no-{missing} --rights {permissions}"));
        let reply = authenticate(&server, &token).query("MONITOR");
        assert!(reply.starts_with("-NOPERM") && reply.contains(missing), "{reply}");
    }
    let token = run_token_command(&server, "create operator --rights admin,read");
    let mut watching = monitor(authenticate(&server, &token));
    RespClient::connect(&server).query(
        "GET unauthenticated; HELLO first-secret; HELLO 2 AUTH default first-secret; MULTI; AUTH \
         first-secret; EXEC",
    );
    for expected in [
        r#"0 "HELLO" "(redacted)""#,
        r#"0 "HELLO" "2" "(redacted)" "(redacted)" "(redacted)""#,
        r#"0 "MULTI""#,
        r#"0 "AUTH" "(redacted)""#,
        r#"0 "EXEC""#,
    ] {
        assert_eq!(next_command(&mut watching), expected);
    }
    run_token_command(&server, "revoke operator");
    assert_eq!(watching.read_to_end(), "");
}

#[test]
fn a_monitor_sees_only_the_prefixes_that_its_token_can_read() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let grants = json!({"name": "app", "grants": [
        {"rights": ["admin"]},
        {"rights": ["read"], "prefixes": ["app:", "db2:", "pubsub:app."]},
    ]});
    let mut curl = kvstore_testkit::program("curl");
    curl.args(["-sf", "-H", "Authorization: Bearer first-secret", "--json", &grants.to_string()])
        .arg(format!("{}/kv-store/v1/tokens/", server.url));
    let created: Value = serde_json::from_str(&expect_exit(&run(curl, b""), 0)).expect("JSON");
    let token = created.get("token").and_then(Value::as_str).expect("a token");
    let mut watching = monitor(authenticate(&server, token));
    authenticate(&server, "first-secret").query(
        "SET other 1; MSET app:a 1 other 2; RENAME app:a other; COPY app:a app:b DB 1; KEYS \
         other*; EVAL return(1) 1 app:a other; PUBLISH other 1; SET app:a 1; PUBLISH app.news 1; \
         MULTI; SELECT 1; SET app:a 2; SELECT 2; SET any 3; EXEC; GET last",
    );
    for expected in [
        r#"0 "SET" "app:a" "1""#,
        r#"0 "PUBLISH" "app.news" "1""#,
        r#"2 "SET" "any" "3""#,
        r#"2 "GET" "last""#,
    ] {
        assert_eq!(next_command(&mut watching), expected);
    }
}

#[test]
fn long_commands_are_shortened_and_reset_ends_a_monitor() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let mut watching = monitor(RespClient::connect(&server));
    wire.query(&format!("SET k {}; DEL{}", "v".repeat(5_000), " key".repeat(20_000)));
    assert_eq!(
        next_command(&mut watching),
        format!(r#"0 "SET" "k" "{}... (904 more bytes)""#, "v".repeat(4_096))
    );
    let line = next_command(&mut watching);
    assert!(line.len() < 66_000 && line.ends_with(r#" more arguments)""#), "{}", line.len());
    assert_eq!(watching.query("RESET"), "+RESET");
    wire.query("GET k");
    assert_eq!(watching.query("PING; PING"), "+PONG; +PONG");
}

#[test]
fn a_stalled_monitor_is_disconnected_and_others_miss_nothing() {
    let (server, _dir) = start(&["--memory-mb", "64"]);
    let mut wire = RespClient::connect(&server);
    let [stalled, mut reading] = [(); 2].map(|()| monitor(RespClient::connect(&server)));
    // The lines must exceed both the monitor's queue and the buffers of its socket.
    let command =
        split_command(&format!("COMMAND INFO{}", format!(" {}", "x".repeat(4_000)).repeat(15)));
    for _ in 0..300 {
        wire.pipeline(std::slice::from_ref(&command)).expect("a reply");
        assert!(reading.next().len() > 60_000);
    }
    assert!(stalled.read_to_end().len() < 300 * 60_000);
}

#[test]
fn the_number_of_monitors_is_limited() {
    let (server, _dir) = start(&[]);
    let mut monitors: Vec<_> = (0..8).map(|_| monitor(RespClient::connect(&server))).collect();
    let mut wire = RespClient::connect(&server);
    assert_starts_with(&wire.query("MONITOR"), "-ERR this node already has 8 monitors");
    monitors.pop();
    eventually("the closed monitor is forgotten", || wire.query("MONITOR") == "+OK");
}

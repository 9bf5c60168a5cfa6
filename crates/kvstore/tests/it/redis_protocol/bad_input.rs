//! Tests invalid input. Each case must return the same error as Redis if Redis has one, lose no
//! data, and not block other clients.

use crate::support::{
    resp_client::{RespClient, WireReply, assert_starts_with, encode, port, split_command, start},
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

#[test]
fn protocol_error_closes_the_connection_after_earlier_replies() {
    let (server, _dir) = start(&[]);
    let endless = vec![b'a'; 70_000];
    let inputs: [(&[u8], &str); 9] = [
        (b"*x\r\n", "-ERR Protocol error: invalid multibulk length"),
        (b"*1\r\n$x\r\n", "-ERR Protocol error: invalid bulk length"),
        (b"*1\r\n$-1\r\n", "-ERR Protocol error: invalid bulk length"),
        (b"*1\r\n$2147483648\r\n", "-ERR Protocol error: invalid bulk length"),
        (b"*2147483647\r\n", "-ERR Protocol error: invalid multibulk length"),
        (b"*1\r\n:1\r\n", "-ERR Protocol error: expected '$', got ':'"),
        (
            b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\n\xc3\xa9\r\n",
            "-ERR Protocol error: invalid bulk length",
        ),
        (b"SET k \"open\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        (&endless, "-ERR Protocol error: too big inline request"),
    ];
    for (input, error) in inputs {
        let mut wire = RespClient::connect(&server);
        wire.send(&[b"INCR n\r\n", input].concat()).expect("sent");
        assert_starts_with(&wire.next(), ":");
        assert_starts_with(&wire.read_to_end(), error);
    }
    for request in [
        "POST / HTTP/1.1\r\nHost: a\r\n\r\nSET k page\r\n",
        "GET /k HTTP/1.1\r\n\r\n",
        "Host: a\r\nSET k page\r\n",
    ] {
        let mut wire = RespClient::connect(&server);
        wire.send(request.as_bytes()).expect("sent");
        assert_eq!(wire.read_to_end(), "", "{request}");
    }
    assert_eq!(RespClient::connect(&server).query("GET n; GET k"), "9; nil");
    server.stop();
}

#[test]
fn commands_can_arrive_one_byte_at_a_time() {
    let (server, _dir) = start(&[]);
    let (mut wire, mut other) = (RespClient::connect(&server), RespClient::connect(&server));
    for byte in [
        encode(&[split_command("SET k value"), split_command("APPEND k s")]),
        b"get 'k'\r\nQUIT\nSET k late\n".to_vec(),
    ]
    .concat()
    {
        // The server may close after QUIT.
        let _ = wire.send(&[byte]);
        assert_eq!(other.query("PING"), "+PONG");
    }
    assert_eq!(wire.read_to_end(), "+OK\r\n:6\r\n$6\r\nvalues\r\n+OK\r\n");
    assert_eq!(other.query("GET k"), "values");
}

#[test]
fn million_unread_replies_are_delivered_and_block_no_other_client() {
    let (server, _dir) = start(&[]);
    let (mut wire, mut other) = (RespClient::connect(&server), RespClient::connect(&server));
    let value = "v".repeat(100);
    wire.query(&format!("SET k {value}"));
    wire.send(&encode(&[split_command("GET k")]).repeat(1_000_000))
        .expect("the server keeps reading while its replies are pending");
    assert_eq!(other.query("SET other 1; GET other"), "+OK; 1");
    wire.send(b"QUIT\r\n").expect("sent");
    assert!(
        wire.read_to_end() == format!("$100\r\n{value}\r\n").repeat(1_000_000) + "+OK\r\n",
        "replies are missing"
    );
}

#[test]
fn non_utf8_keys_round_trip_byte_for_byte() {
    let (server, _dir) = start(&[]);
    let (mut wire, name) = (RespClient::connect(&server), b"\xac\xed\0\x05t\xff");
    assert_eq!(wire.call(&[b"SET", name, b"1"]).to_string(), "+OK");
    assert_eq!(
        wire.call(&[b"KEYS", b"\xac*"]),
        WireReply::List('*', vec![WireReply::Bulk(name.into())])
    );
    assert_eq!(wire.call(&[b"GET", &name.map(|byte| byte & 0xFE)]).to_string(), "nil");
}

#[test]
fn oversized_keys_and_values_are_rejected_per_command() {
    let (server, _dir) = start(&["--max-value-bytes", "200000"]);
    let mut wire = RespClient::connect(&server);
    let (longest, too_long, large) =
        ("é".repeat(255), "k".repeat((1 << 20) + 1), "v".repeat(200_000));
    let rejection = "-ERR the key is 1048577 bytes long, but keys can have at most 1048576 bytes";
    assert_eq!(
        wire.query(&format!("SET {longest} 1; SET {too_long} 1; MSET a 1 {too_long} 2")),
        format!("+OK; {rejection}; {rejection}")
    );
    assert_eq!(
        wire.query(&format!("GET {longest}; GET {too_long}; GET a")),
        format!("1; {rejection}; nil")
    );
    let replies = wire.query(&format!("SET a 1; SET b {large}v; SET c {large}"));
    assert_eq!(
        replies,
        "+OK; -ERR the value has 200001 bytes; the limit is 200000 (max_value_bytes); +OK"
    );
    assert!(wire.query("GET a; GET c; GET b; MGET c a") == format!("1; {large}; nil; [{large} 1]"));
    assert_starts_with(
        &wire.query("SETRANGE a 9000000000000 x"),
        "-ERR string exceeds maximum allowed size",
    );
    assert_starts_with(&wire.query("SCAN first"), "-ERR invalid cursor");
    assert_starts_with(&wire.query("DUMP list"), "-ERR unknown command 'DUMP'");

    let names = |count: usize| (0..count).map(|number| format!("many:{number}").into_bytes());
    let mset = [b"MSET".to_vec()]
        .into_iter()
        .chain(names(10_000).flat_map(|name| [name, b"1".into()]))
        .collect();
    let mget = [split_command("MGET"), names(2_500).collect()].concat();
    let ones = WireReply::List('*', vec![WireReply::Bulk(b"1".into()); 2_500]);
    assert!(wire.pipeline(&[mset, mget]).expect("replies").pop() == Some(ones));
    wire.send(b"*250002\r\n").expect("sent");
    assert!(wire.next().ends_with("the limit is 250001 arguments per command"));
}

#[test]
fn full_disk_rejects_writes_with_oom_but_accepts_deletes() {
    let (server, dir) = start(&[]);
    assert_eq!(RespClient::connect(&server).query("MSET a 1 b 2"), "+OK");
    server.stop();
    let server = ServerProcess::start(
        &dir.path().join("data"),
        &["--redis-listen", ":0", "--free-space-floor-mb", "1000000000"],
    );
    let mut wire = RespClient::connect(&server);
    // A smaller value would be accepted along with a delete.
    let set = format!("SET c {}", "x".repeat(20_000));
    let replies = wire
        .pipeline(
            &[&set, "DEL a", "INCR b", "MULTI", "DEL b", &set, "EXEC", "MGET a b c"]
                .map(split_command),
        )
        .expect("replies");
    let first_words: Vec<_> = replies
        .iter()
        .map(|reply| {
            reply.to_string().replace("-OOM ", "-OOM\n").lines().take(1).collect::<String>()
        })
        .collect();
    assert_eq!(
        first_words,
        ["-OOM", ":1", "-OOM", "+OK", "+QUEUED", "+QUEUED", "-OOM", "[nil 2 nil]"]
    );
    assert_eq!(
        wire.query("MULTI; GET a; GET b; EXEC; DEL x y"),
        "+OK; +QUEUED; +QUEUED; [nil 2]; :0",
        "commands that write nothing must work on a full disk"
    );
    assert_eq!(wire.query("FLUSHDB; DBSIZE"), "+OK; :0");
}

#[test]
fn listener_needs_a_free_port_and_a_token_on_non_loopback_addresses() {
    let (server, dir) = start(&[]);
    let serve = |address: &str| {
        let mut command =
            kvstore(&["serve", "--listen", ":0", "--redis-listen", address, "--data-dir"]);
        command.arg(dir.path().join("other"));
        run(command, b"")
    };
    let exposed = serve("0.0.0.0:0");
    assert!(
        !exposed.status.success() && text(&exposed.stderr).contains("without a token"),
        "{}",
        text(&exposed.stderr)
    );
    let taken = serve(&format!(":{}", port(&server)));
    expect_exit(&taken, 6);
    assert!(text(&taken.stderr).contains("--redis-listen"), "{}", text(&taken.stderr));
}

#[test]
fn connection_limit_evicts_idle_connections_but_not_subscribers() {
    let (server, _dir) = start(&["--max-connections", "2"]);
    let (mut subscriber, mut idle) = (RespClient::connect(&server), RespClient::connect(&server));
    assert_eq!(
        (subscriber.query("SUBSCRIBE news"), idle.query("PING")),
        ("[subscribe news :1]".into(), "+PONG".into())
    );
    // Retry, because the first attempt may arrive before the idle connection has been marked as
    // idle.
    let mut newcomer = None;
    crate::support::running::eventually("a new connection is accepted", || {
        newcomer
            .insert(RespClient::connect(&server))
            .pipeline(&[split_command("PING")])
            .is_ok_and(|replies| replies == [WireReply::Line('+', "PONG".into())])
    });
    assert_eq!(idle.read_to_end(), "");
    assert_eq!(newcomer.expect("one").query("PUBLISH news hi"), ":1");
    assert_eq!(subscriber.next(), "[message news hi]");
    server.stop();
}

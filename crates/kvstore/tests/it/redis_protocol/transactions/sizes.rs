//! Tests commands and pipelines that exceed the size of a batch, a snapshot read or the socket
//! buffers.

use crate::support::{
    resp_client::{RespClient, WireReply, assert_starts_with, encode, split_command, start},
    running::eventually,
};

/// Spring, Nextcloud and cachelib clear their caches by passing the result of KEYS to a single DEL.
#[test]
fn del_accepts_every_key_that_keys_returns() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    for part in 0..3 {
        let pairs =
            (0..7_000).map(|number| format!(" cache:{part}:{number} v")).collect::<String>();
        assert_eq!(wire.query(&format!("MSET{pairs}")), "+OK");
    }
    let keys = wire.query("KEYS cache:*");
    let keys = keys.trim_matches(['[', ']']);
    assert_starts_with(
        &wire.query(&format!("DEL {keys} {}", "k".repeat((1 << 20) + 1))),
        "-ERR the key is 1048577 bytes long",
    );
    assert_eq!(
        wire.query(&format!("SET other 1; DEL cache:0:0 absent {keys}; KEYS *")),
        "+OK; :21000; [other]"
    );
}

#[test]
fn exists_and_mget_handle_values_beyond_the_snapshot_size_limit() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    assert_eq!(
        wire.query("SETRANGE a 8999999 a; SETRANGE b 8999999 b; EXISTS a b c; TTL a"),
        ":9000000; :9000000; :2; :-1"
    );
    let WireReply::List(_, values) = wire.call(&[b"MGET", b"a", b"c", b"b"]) else {
        panic!("MGET did not return a list")
    };
    let last = |value: &WireReply| {
        if let WireReply::Bulk(bytes) = value { bytes.get(8_999_999).copied() } else { None }
    };
    assert_eq!(values.iter().map(last).collect::<Vec<_>>(), [Some(b'a'), None, Some(b'b')]);
}

#[test]
fn body_size_limit_applies_to_transactions_but_not_to_pipelines() {
    let (server, _dir) = start(&["--max-value-bytes", "100000", "--max-body-bytes", "250000"]);
    let mut wire = RespClient::connect(&server);
    let (writes, too_large) = (
        "SETRANGE a 99999 x; SETRANGE b 99999 x; SETRANGE c 99999 x",
        "-ERR a transaction can write at most 250000 bytes",
    );
    assert_starts_with(
        &wire.query(&format!("MULTI; {writes}; EXEC")),
        &format!("+OK; +QUEUED; +QUEUED; +QUEUED; {too_large}"),
    );
    assert_starts_with(
        &wire.eval("for i = 1, 3 do redis.pcall('SETRANGE', i, 99999, 'x') end"),
        too_large,
    );
    assert_eq!(
        wire.eval(
            "for i = 1, 9 do redis.call('SETRANGE', 'a', 99999, i) end return redis.call('DEL', \
             'a')"
        ),
        ":1"
    );
    assert_eq!(
        wire.query(&format!("DBSIZE; {writes}; DBSIZE")),
        ":0; :100000; :100000; :100000; :3"
    );
}

#[test]
fn pipelined_writes_that_exceed_memory_are_run_individually() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    for command in ["SETRANGE # 1999999 x", "EXPIRE # 9000"] {
        let commands: Vec<_> = (0..30)
            .map(|number| split_command(&command.replace('#', &number.to_string())))
            .collect();
        let replies = wire.pipeline(&commands).expect("replies");
        assert!(
            replies
                .iter()
                .all(|reply| matches!(reply, WireReply::Line(':', number) if number != "0")),
            "{command}: {replies:?}"
        );
    }
}

/// redis-py sends an entire pipeline before it reads any reply. Here the replies exceed the socket
/// buffers, and the commands that follow exceed the server's read-ahead.
#[test]
fn pipeline_sent_entirely_before_reading_does_not_stall() {
    let (server, _dir) = start(&["--max-body-bytes", "16777216"]);
    let (mut wire, text) = (RespClient::connect(&server), "x".repeat(60_000));
    wire.send(&encode(&[split_command(&format!("ECHO {text}"))]).repeat(200))
        .expect("the server should keep reading");
    wire.send(&encode(&[split_command(&format!("COMMAND INFO {text}"))]).repeat(1_000))
        .expect("the server should keep reading");
    wire.send(b"QUIT\r\n").expect("sent");
    let expected =
        format!("$60000\r\n{text}\r\n").repeat(200) + &"*1\r\n$-1\r\n".repeat(1_000) + "+OK\r\n";
    assert!(wire.read_to_end() == expected, "replies are missing or out of order");
}

#[test]
fn values_that_can_never_fit_into_memory_together_get_a_permanent_error() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    let keys: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    keys.iter()
        .for_each(|key| assert_eq!(wire.query(&format!("SETRANGE {key} 1048575 x")), ":1048576"));
    let (mget, too_large) =
        (format!("MGET {}", keys.join(" ")), "-ERR the total size of the values exceeds");
    assert_starts_with(&wire.query(&mget), too_large);
    assert_starts_with(
        &wire.query(&format!("MULTI; {mget}; EXEC")),
        &format!("+OK; +QUEUED; {too_large}"),
    );
    assert_starts_with(
        &wire.eval("for i = 1, 40 do redis.call('SETRANGE', 'new' .. i, 1048575, 'x') end"),
        too_large,
    );
    assert_starts_with(
        &wire.eval("local s = 'x' while true do s = s .. s end"),
        "-ERR the script exceeded its memory limit",
    );
}

#[test]
fn clients_that_do_not_read_their_replies_stay_within_the_memory_budget() {
    let (server, _dir) = start(&["--memory-mb", "128"]);
    let mut wire = RespClient::connect(&server);
    // The second value contains an escape, so its replies are copies instead of slices of the
    // stored value.
    assert_eq!(wire.query(&format!("HSET h plain {0} escaped {0}\"", "v".repeat(4_096))), ":2");
    let commands =
        ["plain", "escaped"].map(|field| format!("HMGET h{}", format!(" {field}").repeat(15_000)));
    let stall = |command: &String| {
        let mut wire = RespClient::connect(&server);
        wire.send(&encode(&[split_command(command)])).expect("sent");
        eventually("the reply starts to arrive", || wire.has_reply());
        wire
    };
    let mut stalled: Vec<RespClient> = commands.iter().cycle().take(12).map(stall).collect();
    let peak_mib = server.peak_memory_kib() / 1_024;
    assert!(peak_mib < 128 + 64, "the server used {peak_mib} MiB");
    assert_starts_with(&stalled.pop().expect("a client").next(), "-ERR the reply is too large");
    assert_eq!(wire.query("SETRANGE large 999999 x; HLEN h"), ":1000000; :2");
}

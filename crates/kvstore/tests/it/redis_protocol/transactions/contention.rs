//! Tests transactions that contend for the same keys.

use std::{
    io::{BufRead, BufReader, Write},
    thread,
};

use crate::{
    redis_protocol::collections::nodes::{on_a_cluster, on_postgres},
    support::{
        backend::Backend,
        collections::{http, succeed, with_workers},
        resp_client::{
            CommandArgs, LISTEN, RespClient, TIMEOUT_ERROR, encode, script, split_command, start,
        },
        running::{PRODUCTION_LIMITS, ServerProcess, eventually},
    },
};

#[test]
fn scripts_with_undeclared_keys_do_not_starve() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    thread::scope(|scope| {
        for mut wire in (0..64).map(|_| RespClient::connect(&server)) {
            scope.spawn(move || {
                for _ in 0..30 {
                    let reply = wire.query("EVAL return(redis.call('INCR',ARGV[1])) 0 counter");
                    assert!(reply.starts_with(':'), "{reply}");
                }
            });
        }
    });
    assert_eq!(RespClient::connect(&server).query("GET counter"), "1920");
}

/// HTTP clients keep overwriting the counter. The SETRANGE commands make the pipeline so slow that
/// it nearly always conflicts with those HTTP writes.
#[test]
fn pipelined_commands_all_succeed_despite_a_conflict_on_one_key() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let (mut wire, pipeline) = (
        RespClient::connect(&server),
        format!("SET own 1; INCR hits; EXPIRE hits 600{}", "; SETRANGE large 1999999 x".repeat(20)),
    );
    let put = b"PUT /kv-store/v1/kv/hits/ HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 11\r\n\r\n{\"value\":5}";
    let mut writers = [(); 4].map(|()| BufReader::new(server.connect()));
    thread::scope(|scope| {
        let pipelining = scope.spawn(|| {
            for _ in 0..8 {
                let replies = wire.query(&pipeline);
                assert!(
                    replies.starts_with("+OK; :")
                        && replies.ends_with(&format!("; :1{}", "; :2000000".repeat(20))),
                    "{replies}"
                );
            }
        });
        writers.iter_mut().for_each(|writer| writer.get_mut().write_all(put).expect("sent"));
        while !pipelining.is_finished() {
            for writer in &mut writers {
                assert!(writer.skip_until(b'}').expect("a response") > 0);
                writer.get_mut().write_all(put).expect("sent");
            }
        }
    });
}

/// Sends each command on a new connection, after the server has received the previous one. The first
/// command must be a script that keeps running.
fn send_in_order<const N: usize>(
    server: &ServerProcess,
    commands: [CommandArgs; N],
) -> [RespClient; N] {
    let in_flight = || {
        let metrics = server.http_get("/metrics");
        metrics
            .lines()
            .find_map(|line| {
                line.strip_prefix("kvstore_requests_in_flight ")?.parse::<usize>().ok()
            })
            .expect("the metric")
    };
    let mut observer = RespClient::connect(server);
    let mut cpu_seconds = || {
        let info = observer.query("INFO cpu");
        info.lines().filter_map(|line| line.split_once(':')?.1.parse::<f64>().ok()).sum::<f64>()
    };
    let mut expected = in_flight();
    commands.map(|command| {
        let mut wire = RespClient::connect(server);
        wire.send(&encode(&[command])).expect("sent");
        expected += 1;
        eventually("the server has received the command", || in_flight() >= expected);
        // A command is in flight before it asks for its locks, so the next one could overtake it.
        let before = cpu_seconds();
        eventually("the script keeps running", || cpu_seconds() > before + 0.05);
        wire
    })
}

#[test]
fn a_slow_script_delays_only_its_own_keys() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let endless = |keys| script("while true do end", keys);
    let commands = [
        endless(&["a", "b", "c"]),
        split_command("MSET a 1 c 1"),
        endless(&["a"]),
        split_command("SET b 1"),
        split_command("INCR c"),
    ];
    let [mut holder, mut queued_mset, mut slow, mut unrelated, mut related] =
        send_in_order(&server, commands);
    assert_eq!(
        [holder.next(), queued_mset.next(), unrelated.next(), related.next()],
        [TIMEOUT_ERROR, "+OK", "+OK", ":2"]
    );
    assert_eq!(holder.query("MGET b c"), "[1 2]");
    assert!(!slow.has_reply(), "the other keys were written only after the script had ended");
}

#[test]
fn plain_writes_do_not_starve_transactions_on_one_node() {
    for backend in [Backend::Embedded, Backend::Postgres] {
        plain_writes_do_not_starve_transactions(&[&backend.start(&LISTEN).0]);
    }
}

#[test]
fn plain_writes_do_not_starve_transactions_on_a_cluster() {
    on_a_cluster(&[plain_writes_do_not_starve_transactions]);
}

/// The script is so slow that each of its attempts would overlap a write that ignored its lock.
fn plain_writes_do_not_starve_transactions(nodes: &[&ServerProcess]) {
    const SLOW: &str =
        "redis.call('GET', 'hot') for i = 1, 1e5 do end return redis.call('SET', 'own', 1)";
    let writes: [fn(&ServerProcess); 4] = [
        |node| drop(succeed(&mut RespClient::connect(node), "SET hot 1")),
        |node| http(node, "PUT", "kv/hot/", r#"{"value": 1}"#),
        |node| http(node, "PATCH", "kv/hot/", r#"{"increment": 1}"#),
        |node| {
            http(
                node,
                "POST",
                "kv/batch/",
                r#"{"items": [{"key": "a", "value": 1}, {"key": "hot", "value": 1}]}"#,
            )
        },
    ];
    for (kind, write) in writes.into_iter().enumerate() {
        with_workers(nodes.iter().cycle().take(6).map(|node| move || write(node)), || {
            for node in nodes.iter().take(2) {
                for keys in [&["hot"][..], &[]] {
                    let mut replies =
                        RespClient::connect(node).pipeline(&[script(SLOW, keys)]).expect("a reply");
                    assert_eq!(replies.remove(0).to_string(), "+OK", "write {kind}, keys {keys:?}");
                }
            }
        });
    }
}

#[test]
fn busy_keys_stay_consistent_on_one_node() {
    busy_keys_stay_consistent(&[&start(&PRODUCTION_LIMITS).0]);
}

#[test]
fn busy_keys_stay_consistent_on_several_nodes() {
    on_a_cluster(&[busy_keys_stay_consistent]);
    on_postgres(&[busy_keys_stay_consistent]);
}

/// Each reply is the position of its command among those for the same key.
fn busy_keys_stay_consistent(nodes: &[&ServerProcess]) {
    const CLIENTS: usize = 18;
    const ROUNDS: usize = 20;
    let commands = [
        format!("RPUSH first {}", "v".repeat(300)),
        format!("LPUSH second {}", "v".repeat(300)),
        "INCR counter".into(),
        "HINCRBY hash field 1".into(),
        "EVAL return(redis.call('INCR',KEYS[1])) 1 scripted".into(),
    ];
    let mut replies = Vec::new();
    thread::scope(|scope| {
        let clients =
            Vec::from_iter((0..CLIENTS).zip(nodes.iter().cycle()).map(|(client, node)| {
                let mut wire = RespClient::connect(node);
                let commands = commands.iter().cycle().skip(client).take(ROUNDS * commands.len());
                scope.spawn(move || Vec::from_iter(commands.map(|it| (it, succeed(&mut wire, it)))))
            }));
        replies.extend(clients.into_iter().flat_map(|client| client.join().expect("no panic")));
    });
    let positions = |command| (1..=CLIENTS * ROUNDS).map(move |n| (command, format!(":{n}")));
    let mut expected = Vec::from_iter(commands.iter().flat_map(positions));
    expected.sort();
    replies.sort();
    assert!(replies == expected, "a position is missing or repeated");
}

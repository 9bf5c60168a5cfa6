//! Tests group commit, isolation and crash safety for pipelines, transactions and scripts.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use rustix::process::Signal;

use crate::support::{
    resp_client::{CommandArgs, LISTEN, RespClient, WireReply, port, split_command, start},
    running::{ServerProcess, eventually},
};

#[test]
fn pipelined_writes_share_one_commit() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let groups = || {
        let metrics = server.http_get("/metrics");
        metrics
            .lines()
            .find_map(|line| {
                line.strip_prefix("kvstore_committer_groups_total ")?.parse::<u64>().ok()
            })
            .expect("the metric")
    };
    assert_eq!(wire.query("SET first 1"), "+OK");
    eventually("the first write and the marker of database 0 are counted", || groups() == 2);

    let sets = (0..16).map(|number| format!("SET k{number} v")).collect::<Vec<_>>().join("; ");
    for pipeline in
        [&*sets, "INCR n; EXPIRE n 100 NX", "SET a 1 NX; DEL k1; HSET h f v; RENAME a b"]
    {
        let before = groups();
        assert!(!wire.query(pipeline).contains('-'), "{pipeline}");
        eventually("the commit is counted", || groups() > before);
        assert_eq!(groups(), before + 1, "{pipeline}");
    }
}

const TRANSFER: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

/// Returns commands that move 1 from one key to another. `variant` selects a transaction or a
/// script.
pub(crate) fn transfer(variant: usize, from: &str, to: &str) -> Vec<CommandArgs> {
    match variant % 2 {
        0 => ["MULTI", &format!("INCR {to}"), &format!("DECR {from}"), "EXEC"]
            .map(split_command)
            .into(),
        _ => vec![["EVAL", TRANSFER, "2", from, to].map(Into::into).into()],
    }
}

fn numbers(reply: &WireReply) -> Vec<i64> {
    let values =
        if let WireReply::List(_, values) = reply { Some(values) } else { None }.expect("a list");
    values.iter().map(|value| value.to_string().parse().unwrap_or(0)).collect()
}

#[test]
fn transactions_on_hot_keys_are_atomic_and_never_fail() {
    let (server, _dir) = start(&[]);
    let port = port(&server);
    thread::scope(|scope| {
        for client in 0..16 {
            scope.spawn(move || {
                let mut wire = RespClient::connect_to_port(port);
                for _ in 0..40 {
                    let other = if client % 2 == 0 { "SET hot 1" } else { "GETSET hot 2" };
                    let replies = wire
                        .pipeline(
                            &[
                                transfer(client / 2, "a", "b"),
                                vec![split_command(other), split_command("MGET a b")],
                            ]
                            .concat(),
                        )
                        .expect("replies");
                    assert!(
                        !replies.iter().any(|reply| matches!(reply, WireReply::Line('-', _))),
                        "{replies:?}"
                    );
                    assert_eq!(numbers(replies.last().expect("one")).iter().sum::<i64>(), 0);
                }
            });
        }
    });
    let (mut wire, mut other) =
        (RespClient::connect_to_port(port), RespClient::connect_to_port(port));
    assert_eq!(wire.query("WATCH b; MGET a b"), "+OK; [-640 640]");
    other.query("SET b 640");
    assert_eq!(wire.query("MULTI; DEL a; EXEC; EXISTS a"), "+OK; +QUEUED; nil; :1");
}

#[test]
fn kill_9_loses_no_acknowledged_write_and_leaves_no_partial_write() {
    let (mut server, dir) = start(&[]);
    for round in 0..3 {
        let (port, acknowledged) = (port(&server), [const { AtomicUsize::new(0) }; 4]);
        let keys = |client: usize| {
            ["from", "to", "x", "y", "last"].map(|name| format!("{round}:{client}:{name}"))
        };
        thread::scope(|scope| {
            for (client, acknowledged) in acknowledged.iter().enumerate() {
                let (mut wire, [from, to, x, y, last]) =
                    (RespClient::connect_to_port(port), keys(client));
                scope.spawn(move || {
                    for step in 1.. {
                        let sets = vec![
                            split_command(&format!("MSET {x} {step} {y} {step}")),
                            split_command(&format!("SET {last} {step} PX 900500")),
                        ];
                        let Ok(replies) =
                            wire.pipeline(&[transfer(step, &from, &to), sets].concat())
                        else {
                            break;
                        };
                        assert!(
                            !replies.iter().any(|reply| matches!(reply, WireReply::Line('-', _))),
                            "{replies:?}"
                        );
                        acknowledged.store(step, Ordering::SeqCst);
                    }
                });
            }
            eventually("all clients are writing", || {
                acknowledged.iter().all(|steps| steps.load(Ordering::SeqCst) > 20)
            });
            server.signal(Signal::KILL);
        });
        server.wait();
        server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
        for (client, acknowledged) in acknowledged.into_iter().enumerate() {
            let found = numbers(
                &RespClient::connect(&server)
                    .pipeline(&[split_command(&format!("MGET {}", keys(client).join(" ")))])
                    .expect("a reply")
                    .remove(0),
            );
            let (steps, &[from, to, x, y, last]) =
                (i64::try_from(acknowledged.into_inner()).expect("a number"), &*found)
            else {
                panic!("{found:?}")
            };
            assert!(from == -to && x == y, "a partial write was found: {found:?}");
            assert!(
                steps <= last && last <= x && x <= to && to <= steps + 1,
                "{steps} steps were acknowledged: {found:?}"
            );
        }
    }
    server.stop();
}

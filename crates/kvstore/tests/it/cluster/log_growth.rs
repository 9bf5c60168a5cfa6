//! The log grows with writes, and not with the reads next to them.

use std::collections::HashSet;

use crate::{
    redis_protocol::collections::nodes::on_a_cluster,
    support::{
        collections::{succeed, with_workers},
        resp_client::{RespClient, start},
        running::{ServerProcess, eventually},
    },
};

#[test]
fn reads_on_a_cluster_follower_are_not_logged() {
    on_a_cluster(&[reads_of_every_kind_are_not_logged, conflicting_pipeline_takes_few_commits]);
}

const PADDING_BYTES: f64 = 500_000.0;

/// The metric is sampled periodically, so this writes padding and waits until the metric has it.
fn padded_log_bytes(node: &ServerProcess) -> f64 {
    let sample = || node.metric("kvstore_engine_wal_bytes_total").unwrap_or(0.0);
    let before = sample();
    succeed(&mut RespClient::connect(node), &format!("SETRANGE padding {PADDING_BYTES} x"));
    eventually("the padding is counted", || sample() > before + PADDING_BYTES);
    sample()
}

/// Returns the bytes that have been logged since `mark`, and advances it.
fn logged_since(node: &ServerProcess, mark: &mut f64) -> f64 {
    let before = std::mem::replace(mark, padded_log_bytes(node));
    *mark - before - PADDING_BYTES
}

fn reads_of_every_kind_are_not_logged(nodes: &[&ServerProcess]) {
    let follower = nodes.last().expect("a node");
    let mut wire = RespClient::connect(follower);
    let value = "v".repeat(10_000);
    succeed(
        &mut wire,
        &format!("SET s {value}; HSET h f {value}; RPUSH l {value} {value}; XADD x 1 f {value}"),
    );
    let mut mark = padded_log_bytes(follower);
    let small = ["GETRANGE s 0 199"; 50].join("; ");
    let script = "EVAL return(redis.call('GET','s')) 1 s";
    for read in [
        "GET s",
        "MGET s s",
        "GETEX s",
        "SET s x NX GET",
        "HGETALL h",
        "LRANGE l 0 -1",
        "XRANGE x - +",
        script,
        &small,
    ] {
        let reply = succeed(&mut wire, read);
        for layout in [
            "@; INCR n",
            "INCR n; @",
            "@; INCR n; @; INCR n; @",
            "MULTI; @; INCR n; EXEC",
            "INCR n; MULTI; @; EXEC",
        ] {
            // A connection remembers whether its last transaction had large reads.
            for wire in [&mut RespClient::connect(follower), &mut wire] {
                let replies = succeed(wire, &layout.replace('@', read));
                assert_eq!(
                    replies.matches('v').count(),
                    reply.matches('v').count() * layout.matches('@').count()
                );
            }
        }
        let logged = logged_since(follower, &mut mark);
        assert!(logged < 9_000.0, "{logged} bytes were logged for {read:.40}");
    }
}

/// Other clients keep writing one of the keys, so the follower cannot run the pipeline itself. The
/// leader then logs its reads, and ends a commit only before they outgrow a receipt.
fn conflicting_pipeline_takes_few_commits(nodes: &[&ServerProcess]) {
    let (leader, follower) = (nodes.first().expect("a node"), nodes.last().expect("a node"));
    let mut wire = RespClient::connect(follower);
    for (value_bytes, steps, commits_max) in [(100, 60, 1), (5_000, 60, 1), (100_000, 10, 5)] {
        for contended_node in [leader, follower] {
            let value = "v".repeat(value_bytes);
            succeed(&mut wire, &format!("SET s {value}; SET hot 1"));
            let writers = [(); 3].map(|()| {
                let mut wire = RespClient::connect(contended_node);
                move || drop(succeed(&mut wire, "SET hot 1; INCR writes"))
            });
            with_workers(writers, || {
                for _ in 0..3 {
                    succeed(&mut wire, "DEL n");
                    let step = |n| format!("INCR n; MGET s n; INCRBY hot 0; SET step:{n} 1; GET s");
                    let reply = |n| format!(":{n}; [{value} {n}]; :1; +OK; {value}");
                    let [commands, replies] = [&step as &dyn Fn(usize) -> String, &reply]
                        .map(|text| Vec::from_iter((1..=steps).map(text)).join("; "));
                    assert!(wire.query(&commands) == replies, "{value_bytes} bytes");
                    let revision = |n| {
                        let response = follower.http_get(&format!("/kv-store/v1/kv/step:{n}/"));
                        let etag = response.lines().find(|line| line.starts_with("etag"));
                        etag.expect("a revision").to_owned()
                    };
                    let commits = HashSet::<String>::from_iter((1..=steps).map(revision)).len();
                    assert!(commits <= commits_max, "{commits} commits for {value_bytes} bytes");
                }
            });
        }
    }
}

#[test]
fn polling_consumer_neither_writes_nor_looks_idle() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let poll = "XREADGROUP GROUP g c BLOCK 1100 STREAMS s >";
    succeed(&mut wire, &format!("XGROUP CREATE s g $ MKSTREAM; {poll}; {poll}"));
    let looks_live = |wire: &mut RespClient| wire.query("XINFO CONSUMERS s g").contains("idle :0 ");
    let mut watcher = RespClient::connect(&server);
    watcher.query("WATCH s");
    for _ in 0..2 {
        assert_eq!(wire.query(poll), "nil");
        assert!(looks_live(&mut wire));
    }
    assert_eq!(watcher.query("MULTI; EXEC"), "+OK; []", "the stream was written");
    // A consumer with pending entries must look idle as soon as it stops.
    succeed(&mut wire, &format!("XADD s 1 f v; {poll}; {poll}; {poll}"));
    assert!(!looks_live(&mut wire));
}

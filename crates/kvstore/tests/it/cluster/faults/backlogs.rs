//! Tests that one follower's backlog, lost connection or slow disk does not hold up other clients.

use rustix::process::Signal;

use crate::{
    server::backlogs::{
        assert_rejected_writes_are_missing, queued_writes, start_backlog, statuses,
    },
    support::{
        cluster_nodes::{ALL, TestCluster},
        collections::succeed,
        resp_client::LISTEN,
        running::{JSON, eventually},
    },
};

fn start(arguments: &[&str]) -> TestCluster {
    TestCluster::stopped(Some(10_000)).start_cluster(&[&LISTEN, arguments].concat())
}

/// The nodes reach the leader through one proxy, so the backlog must be sent again after the reset.
#[test]
fn reset_during_a_backlog_applies_every_write_once() {
    let cluster = start(&[]);
    let [leader, loader, other] = cluster.roles();
    ALL.into_iter().for_each(|node| cluster.slow_syncs(node, 300));
    let backlog = start_backlog(cluster.server(loader), 8);
    eventually("writes wait", || queued_writes(cluster.server(leader)) > 0);

    cluster.node(leader).proxy.cut();
    assert_eq!(cluster.redis(other).query("INCR counter"), ":1");
    assert_eq!(statuses(backlog), [Some(201); 8], "a repeated write would get 200");
}

#[test]
fn stopping_follower_rejects_the_writes_that_wait_at_the_leader() {
    let cluster = start(&["--drain-ms", "24000", "--memory-mb", "2048"]);
    let [leader, follower, _] = cluster.roles();
    ALL.into_iter().for_each(|node| cluster.slow_syncs(node, 2_000));
    let backlog = start_backlog(cluster.server(follower), 60);

    ALL.into_iter().for_each(|node| cluster.slow_syncs(node, 500));
    cluster.server(follower).signal(Signal::TERM);
    let statuses = statuses(backlog);

    ALL.into_iter().for_each(|node| cluster.node(node).faults.heal_disk());
    eventually("no write waits", || queued_writes(cluster.server(leader)) == 0);
    assert!(statuses.iter().all(|status| matches!(status, Some(201 | 503))), "{statuses:?}");
    assert!(assert_rejected_writes_are_missing(cluster.server(leader), &statuses) > 0);
}

#[test]
fn leader_merges_for_a_follower_whose_disk_has_stalled() {
    let cluster = start(&[]);
    let [leader, follower, _] = cluster.roles();
    let mut wire = cluster.redis(leader);
    let fields = String::from_iter((0..400).map(|field| format!(" f{field} {}", "x".repeat(200))));
    succeed(&mut wire, &format!("HSET hash{fields}"));

    cluster.node(follower).faults.break_disk("stall");
    let node = cluster.server(follower);
    for (request, body, field) in [
        ("PATCH /kv-store/v1/kv/hash/", r#"{"merge": {"a": "new"}}"#, "a"),
        (
            "POST /kv-store/v1/kv/batch/",
            r#"{"items": [{"key": "hash", "merge": {"b": "new"}}]}"#,
            "b",
        ),
    ] {
        succeed(&mut wire, "HINCRBY hash busy 1");
        let headers = format!("{JSON}Idempotency-Key: merge-{field}\r\n");
        let response = node.http(request, &headers, body);
        assert!(response.contains(&format!(r#""{field}":"new""#)), "{response:.500}");
        assert_eq!(wire.query(&format!("HGET hash {field}; HDEL hash {field}")), "new; :1");

        assert!(node.http(request, &headers, body).starts_with("HTTP/1.1 200"));
        assert_eq!(wire.query(&format!("HGET hash {field}")), "nil", "a replay changes nothing");
    }
}

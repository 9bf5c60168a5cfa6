//! Tests removed members, learners that disappear, and copies of a member's data directory.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::Stdio,
};

use rustix::process::Signal;

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::TestCluster,
        resp_client,
        running::{DEADLINE, ServerProcess, eventually, expect_exit, kvstore, text},
    },
};

/// Sends a request, and returns the connection and the first line of the response.
fn open(mut stream: TcpStream, request: &str) -> (BufReader<TcpStream>, String) {
    stream
        .set_read_timeout(Some(DEADLINE))
        .and_then(|()| stream.write_all(request.as_bytes()))
        .expect("sent");
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    reader.read_line(&mut line).expect("a response");
    (reader, line)
}

fn wait_until_closed(reader: BufReader<TcpStream>) {
    // If the server wrongly keeps an event stream open, it sends a few bytes at regular intervals.
    // The socket's read timeout would then never fire, so this loop has its own deadline.
    let mut bytes = reader.bytes();
    let closed = kvstore_testkit::wait_until("the server closes the connection", DEADLINE, || {
        Ok(bytes.next().transpose()?.is_none())
    });
    closed.expect("closed");
}

fn remove(harness: &TestCluster, node: usize, via: usize) {
    harness.run_until_success(via, &["cluster", "remove", &harness.url(node)]);
    harness.server(node).wait_for("this node was removed from its cluster");
}

#[test]
fn removed_node_disconnects_its_watchers() {
    let harness = TestCluster::with_three_nodes();
    let [leader, removed, _] = harness.roles();
    let request = "GET /kv-store/v1/changes/ HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
     Accept: text/event-stream\r\n\r\n";
    let (stream, status) = open(harness.server(removed).connect(), request);
    assert!(status.starts_with("HTTP/1.1 200"), "{status}");
    remove(&harness, removed, leader);
    let response = harness.server(removed).http_get("/kv-store/v1/changes/?wait=1");
    assert!(
        response.starts_with("HTTP/1.1 503") && response.contains("node_removed"),
        "{response}"
    );
    wait_until_closed(stream);
}

#[test]
fn a_removed_node_disconnects_its_subscribers() {
    let harness = TestCluster::stopped(None).start_cluster(&["--redis-listen", "127.0.0.1:0"]);
    let [leader, removed, _] = harness.roles();
    let subscribe = || {
        open(
            TcpStream::connect(("127.0.0.1", resp_client::port(harness.server(removed))))
                .expect("connected"),
            "SUBSCRIBE c\r\n",
        )
    };
    let (subscriber, reply) = subscribe();
    assert_eq!(reply, "*3\r\n");
    remove(&harness, removed, leader);
    wait_until_closed(subscriber);
    let (late, reply) = subscribe();
    if !reply.starts_with('-') {
        wait_until_closed(late);
    }
}

#[test]
fn growth_continues_after_a_learner_restarts_empty() {
    let mut harness = TestCluster::stopped(None);
    ServerProcess::start(&harness.data(0), &[]).stop();
    let mut init = kvstore(&["cluster", "init", "--node-url", &harness.url(0), "--data-dir"]);
    init.arg(harness.data(0));
    expect_exit(&crate::support::running::run(init, b""), 0);
    harness.start(1);
    harness.start(2);
    [1, 2].into_iter().for_each(|node| harness.node(node).faults.break_disk("stall"));
    harness.start(0);
    harness.put(0, "first");
    eventually("a new node is a learner", || harness.status(0).contains("\tlearner\t"));
    let learner = if harness.status_of(1, 0).is_empty() { 2 } else { 1 };
    harness.kill(learner);
    fs::remove_dir_all(harness.data(learner)).expect("removable");
    [1, 2].into_iter().for_each(|node| harness.node(node).faults.heal_disk());
    harness.start(learner);
    wait_until_healthy(harness.server(0));
    assert_eq!(harness.status(0).lines().count(), 3);
    assert!(harness.has_key(learner, "first"));
}

#[test]
fn cluster_add_does_not_count_an_unreachable_learner_as_a_voter() {
    let mut harness = TestCluster::with_three_nodes();
    harness.start(3);
    harness.node(3).faults.break_disk("stall");
    let mut add = kvstore(&["cluster", "add", &harness.url(3)]);
    let mut add = add
        .env("KVSTORE_URL", &harness.server(0).url)
        .stderr(Stdio::null())
        .spawn()
        .expect("the command starts");
    eventually("the learner responds", || {
        harness.status_of(3, 0).contains("\tlearner\t")
            && !harness.status_of(3, 0).contains("is not responding")
    });
    add.kill().and_then(|()| add.wait()).expect("the command exits");
    harness.kill(3);
    eventually("the learner is unreachable", || {
        harness.status_of(3, 0).contains("is not responding")
    });
    harness.start(4);
    let mut warning = String::new();
    eventually("the node is added", || {
        let added = harness.server(0).client(&["cluster", "add", &harness.url(4)], b"");
        warning = text(&added.stderr);
        added.status.success()
    });
    assert!(
        warning.contains("cluster remove") && !warning.contains("still counts toward the quorum"),
        "{warning}"
    );
}

/// Stops a follower and copies its data directory to machine 3. Then calls `retire` with the index
/// of the original machine, so that the test can decide what happens to the old copy. Finally
/// starts the node on machine 3, writes through it, and stops it. Returns the indexes of the leader
/// and of the original machine.
fn move_follower(
    harness: &mut TestCluster,
    retire: impl FnOnce(&mut TestCluster, usize),
) -> [usize; 2] {
    let [leader, former, _] = harness.roles();
    harness.stop(former);
    harness.copy_data(former, 3);
    retire(harness, former);
    harness.start(3);
    harness.run_until_success(leader, &["cluster", "add", &harness.url(3)]);
    (0..3).for_each(|_| harness.put(3, "moved"));
    wait_until_healthy(harness.server(leader));
    harness.stop(3);
    [leader, former]
}

#[test]
fn stale_clone_alarm_is_not_attributed_to_the_real_node() {
    let mut harness = TestCluster::with_three_nodes();
    let [leader, former] = move_follower(&mut harness, |_, _| {});
    harness.start(former);
    eventually("the old copy raises the alarm", || {
        harness.health(former).contains("was rolled back")
    });
    eventually("the real node is shown as down", || {
        let line = harness.status_of(3, leader);
        assert!(!line.contains("was rolled back"), "{line}");
        line.contains("is not responding")
    });
    harness.start(3);
    harness.put(3, "again");
    assert!(harness.has_key(3, "again"));
}

#[test]
fn running_clone_is_excluded_once_the_other_clone_is_ahead() {
    let mut harness = TestCluster::stopped(Some(3_000)).start_cluster(&[]);
    let [_, former] = move_follower(&mut harness, |harness, former| {
        harness.start(former);
        assert!(harness.has_key(former, "first"));
        harness.server(former).signal(Signal::STOP);
        harness.node(former).proxy.refuse();
    });
    harness.server(former).signal(Signal::CONT);
    eventually("the old copy raises the alarm", || {
        harness.health(former).contains("was rolled back")
    });
}

#[test]
fn lost_node_is_replaced_while_another_one_is_corrupt() {
    let mut harness = TestCluster::with_three_nodes();
    let [leader, corrupt, lost] = harness.roles();
    let status = harness.status_of(lost, leader);
    harness.corrupt_large_value(corrupt, &[]);
    eventually("the corruption is reported", || {
        harness.request(corrupt, "GET", "large");
        harness.status_of(corrupt, leader).contains("corrupt")
    });
    harness.kill(lost);
    fs::remove_dir_all(harness.data(lost)).expect("removable");
    harness.start(lost);
    let id = status.split('\t').next().expect("an ID");
    expect_exit(
        &harness.server(leader).client(&["cluster", "replace", id, &harness.url(lost)], b""),
        0,
    );
    assert!(harness.has_key(lost, "first"));
}

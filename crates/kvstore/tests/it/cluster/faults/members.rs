//! Removed members, learners that disappear, and copies of a member's data directory.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::Stdio,
};

use rustix::process::Signal;

use super::rig::Rig;
use crate::{
    cluster::status::wait_until_sound,
    redis_protocol,
    support::running::{DEADLINE, Server, eventually, expect_exit, kvstore, text},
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
    // An open event stream sends a few bytes at regular intervals.
    let mut bytes = reader.bytes();
    let closed = kvstore_testkit::wait_until("the server closes the connection", DEADLINE, || {
        Ok(bytes.next().transpose()?.is_none())
    });
    closed.expect("closed");
}

fn remove(rig: &Rig, node: usize, asked: usize) {
    rig.succeed(asked, &["cluster", "remove", &rig.url(node)]);
    rig.at(node).wait_for("this node was removed from its cluster");
}

#[test]
fn a_removed_node_ends_its_watchers() {
    let rig = Rig::three();
    let [leader, removed, _] = rig.roles();
    let request = "GET /kv-store/v1/changes/ HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAccept: text/event-stream\r\n\r\n";
    let (stream, status) = open(rig.at(removed).connect(), request);
    assert!(status.starts_with("HTTP/1.1 200"), "{status}");
    remove(&rig, removed, leader);
    let response = rig.at(removed).http_get("/kv-store/v1/changes/?wait=1");
    assert!(
        response.starts_with("HTTP/1.1 503") && response.contains("node_removed"),
        "{response}"
    );
    wait_until_closed(stream);
}

#[test]
fn a_removed_node_disconnects_its_subscribers() {
    let rig = Rig::stopped(None).started(&["--redis-listen", "127.0.0.1:0"]);
    let [leader, removed, _] = rig.roles();
    let subscribe = || {
        open(
            TcpStream::connect(("127.0.0.1", redis_protocol::port(rig.at(removed))))
                .expect("connected"),
            "SUBSCRIBE c\r\n",
        )
    };
    let (subscriber, reply) = subscribe();
    assert_eq!(reply, "*3\r\n");
    remove(&rig, removed, leader);
    wait_until_closed(subscriber);
    let (late, reply) = subscribe();
    if !reply.starts_with('-') {
        wait_until_closed(late);
    }
}

#[test]
fn growth_continues_after_a_learner_restarts_empty() {
    let mut rig = Rig::stopped(None);
    Server::start(&rig.nodes.data(0), &[]).stop();
    let mut init = kvstore(&["cluster", "init", "--node-url", &rig.url(0), "--data-dir"]);
    init.arg(rig.nodes.data(0));
    expect_exit(&crate::support::running::run(init, b""), 0);
    rig.start(1);
    rig.start(2);
    [1, 2].into_iter().for_each(|node| rig.stall_syncs(node));
    rig.start(0);
    rig.put(0, "first");
    eventually("a new node is a learner", || rig.status(0).contains("\tlearner\t"));
    let learner = if rig.status_of(1, 0).is_empty() { 2 } else { 1 };
    rig.kill(learner);
    fs::remove_dir_all(rig.nodes.data(learner)).expect("removable");
    [1, 2].into_iter().for_each(|node| rig.restore_syncs(node));
    rig.start(learner);
    wait_until_sound(rig.at(0));
    assert_eq!(rig.status(0).lines().count(), 3);
    assert!(rig.has(learner, "first"));
}

#[test]
fn cluster_add_does_not_say_that_a_silent_learner_counts_for_the_majority() {
    let mut rig = Rig::three();
    rig.start(3);
    rig.stall_syncs(3);
    let mut add = kvstore(&["cluster", "add", &rig.url(3)]);
    let mut add = add
        .env("KVSTORE_URL", &rig.at(0).url)
        .stderr(Stdio::null())
        .spawn()
        .expect("the command starts");
    eventually("the learner responds", || {
        rig.status_of(3, 0).contains("\tlearner\t")
            && !rig.status_of(3, 0).contains("does not answer")
    });
    add.kill().and_then(|()| add.wait()).expect("the command ends");
    rig.kill(3);
    eventually("the learner is silent", || rig.status_of(3, 0).contains("does not answer"));
    rig.start(4);
    let mut warning = String::new();
    eventually("the node is added", || {
        let added = rig.at(0).client(&["cluster", "add", &rig.url(4)], b"");
        warning = text(&added.stderr);
        added.status.success()
    });
    assert!(
        warning.contains("cluster remove") && !warning.contains("still counts for the majority"),
        "{warning}"
    );
}

/// Moves a follower to machine 3 by copying its directory, and writes there. `retire` ends the process on the former machine.
fn move_follower(rig: &mut Rig, retire: impl FnOnce(&mut Rig, usize)) -> [usize; 2] {
    let [leader, former, _] = rig.roles();
    rig.stop(former);
    rig.copy_data(former, 3);
    retire(rig, former);
    rig.start(3);
    rig.succeed(leader, &["cluster", "add", &rig.url(3)]);
    (0..3).for_each(|_| rig.put(3, "moved"));
    wait_until_sound(rig.at(leader));
    rig.stop(3);
    [leader, former]
}

#[test]
fn the_alarm_of_an_old_copy_is_not_shown_under_the_url_of_the_real_node() {
    let mut rig = Rig::three();
    let [leader, former] = move_follower(&mut rig, |_, _| {});
    rig.start(former);
    eventually("the old copy raises the alarm", || rig.health(former).contains("went back"));
    eventually("the real node is shown as down", || {
        let line = rig.status_of(3, leader);
        assert!(!line.contains("went back"), "{line}");
        line.contains("does not answer")
    });
    rig.start(3);
    rig.put(3, "again");
    assert!(rig.has(3, "again"));
}

#[test]
fn a_running_copy_that_has_served_is_excluded_once_the_other_copy_is_ahead() {
    let mut rig = Rig::stopped(Some(3_000)).started(&[]);
    let [_, former] = move_follower(&mut rig, |rig, former| {
        rig.start(former);
        assert!(rig.has(former, "first"));
        rig.at(former).signal(Signal::STOP);
        rig.proxies[former].refuse();
    });
    rig.at(former).signal(Signal::CONT);
    eventually("the old copy raises the alarm", || rig.health(former).contains("went back"));
}

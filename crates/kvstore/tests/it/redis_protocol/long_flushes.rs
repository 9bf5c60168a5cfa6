//! Tests flushes that take longer than their clients wait. Slow syncs make them take that long.

use std::{io::Write, time::Duration};

use kvstore_testkit::Faults;
use tempfile::TempDir;

use crate::support::{
    cluster_nodes::TestCluster,
    resp_client::{LISTEN, RespClient, assert_starts_with, encode, split_command},
    running::{JSON, ServerProcess, eventually},
};

const AUDIT_LINE: &str = "deleted a range of keys";

/// Starts a server whose database 0 takes `batches` syncs to flush.
fn start_filled(batches: usize) -> (ServerProcess, Faults, TempDir) {
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "server");
    let environment = faults.environment().expect("a library");
    let environment =
        environment.each_ref().map(|(name, value)| (*name, value.to_str().expect("UTF-8")));
    let server = ServerProcess::start_with(&dir.path().join("data"), &LISTEN, &environment);
    RespClient::connect(&server).fill((0..batches * 10_000).map(|number| format!("k{number}")));
    (server, faults, dir)
}

fn send(server: &ServerProcess, command: &str) -> RespClient {
    let mut wire = RespClient::connect(server);
    wire.send(&encode(&[split_command(command)])).expect("sent");
    wire
}

#[test]
fn flush_finishes_after_its_client_has_left() {
    for command in ["FLUSHDB", "FLUSHALL ASYNC"] {
        let (server, faults, _dir) = start_filled(6);
        let mut cache = RespClient::connect(&server);
        cache.query("HELLO 3; CLIENT TRACKING ON");

        faults.slow_syncs(Duration::from_millis(800));
        let wire = send(&server, command);
        wire.finish_sending();
        assert_starts_with(&wire.read_to_end(), "-UNKNOWN the client has closed");

        faults.heal_disk();
        assert_eq!(cache.next(), "[invalidate nil]", "{command}");
        assert_eq!(RespClient::connect(&server).query("DBSIZE"), ":0", "{command}");
    }
}

#[test]
fn flush_over_http_finishes_after_its_client_has_left() {
    let (server, faults, _dir) = start_filled(6);
    faults.slow_syncs(Duration::from_millis(800));
    let mut socket = server.connect();
    let head = format!("POST /kv-store/v1/redis/ HTTP/1.1\r\nHost: localhost\r\n{JSON}");
    write!(socket, "{head}Content-Length: 11\r\n\r\n[\"FLUSHDB\"]").expect("sent");
    server.wait_for(AUDIT_LINE);
    drop(socket);

    eventually("no key is left", || RespClient::connect(&server).query("DBSIZE") == ":0");
}

#[test]
fn waiting_flushes_share_one_pass_that_sees_the_later_keys() {
    let (server, faults, _dir) = start_filled(4);
    faults.slow_syncs(Duration::from_millis(800));
    let mut first = send(&server, "FLUSHDB");
    server.wait_for(AUDIT_LINE);

    // The running pass has already gone past this key.
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("SET a 1"), "+OK");
    faults.break_disk("stall");
    let mut retries = [(); 5].map(|()| send(&server, "FLUSHDB"));
    eventually("all are waiting", || wire.query("CLIENT LIST").matches("cmd=flushdb").count() == 6);

    faults.heal_disk();
    assert_eq!(first.next(), "+OK");
    assert_eq!(retries.each_mut().map(RespClient::next), ["+OK"; 5]);
    assert_eq!(wire.query("DBSIZE"), ":0");
    // Each batch has a line, and so would a pass that finds nothing.
    let lines = server.stop().matches(AUDIT_LINE).count();
    assert_eq!(lines, 4 + 1);
}

#[test]
fn stop_of_the_server_logs_the_flush_that_it_interrupts() {
    let (server, faults, _dir) = start_filled(12);
    faults.slow_syncs(Duration::from_millis(800));
    let wire = send(&server, "FLUSHDB");
    wire.finish_sending();
    wire.read_to_end();

    let log = server.stop();
    assert!(log.contains("a flush did not finish"), "{log}");
}

#[test]
fn flush_outlasts_a_failover() {
    let mut cluster = TestCluster::with_failovers(3).started(&LISTEN);
    let [leader, follower, _] = cluster.roles();
    let keys = (0..100_000).map(|number| format!("k{number}"));
    RespClient::connect(cluster.server(leader)).fill(keys);

    let wire = send(cluster.server(follower), "FLUSHDB");
    cluster.server(follower).wait_for(AUDIT_LINE);
    drop(wire);
    cluster.kill(leader);

    eventually("no key is left", || {
        let reply = RespClient::connect(cluster.server(follower)).try_query("DBSIZE");
        reply.is_ok_and(|reply| reply == ":0")
    });
}

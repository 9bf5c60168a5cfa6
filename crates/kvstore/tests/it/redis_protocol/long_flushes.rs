//! Tests flushes that take longer than their clients wait. Slow syncs make them take that long.

use std::{io::Write, time::Duration};

use kvstore_testkit::Faults;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{
    backend::Backend,
    cluster_nodes::TestCluster,
    deployments::test_each_deployment,
    resp_client::{LISTEN, RespClient, assert_starts_with, encode, split_command},
    running::{JSON, ServerProcess, eventually},
};

const AUDIT_LINE: &str = "deleted a range of keys";

/// A flush of this many keys does not fit into one transaction, even after two of its 23 steps.
const MANY_KEYS: usize = 230_000;

fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("k{number}"))
}

fn start_filled(keys: usize) -> (ServerProcess, Faults, TempDir) {
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "server");
    let environment = faults.environment().expect("a library");
    let environment =
        environment.each_ref().map(|(name, value)| (*name, value.to_str().expect("UTF-8")));
    let server = ServerProcess::start_with(&dir.path().join("data"), &LISTEN, &environment);
    RespClient::connect(&server).fill(names(keys));
    (server, faults, dir)
}

fn send(server: &ServerProcess, command: &str) -> RespClient {
    let mut wire = RespClient::connect(server);
    wire.send(&encode(&[split_command(command)])).expect("sent");
    wire
}

#[test]
fn flush_finishes_after_its_client_has_left() {
    for (command, keys) in [("FLUSHDB", MANY_KEYS), ("FLUSHALL ASYNC", 100)] {
        let (server, faults, _dir) = start_filled(keys);
        let mut cache = RespClient::connect(&server);
        cache.query("HELLO 3; CLIENT TRACKING ON");

        faults.break_disk("stall");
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
    let (server, faults, _dir) = start_filled(MANY_KEYS);
    faults.slow_syncs(Duration::from_millis(800));
    let mut socket = server.connect();
    let head = format!("POST /kv-store/v1/redis/ HTTP/1.1\r\nHost: localhost\r\n{JSON}");
    write!(socket, "{head}Content-Length: 11\r\n\r\n[\"FLUSHDB\"]").expect("sent");
    server.wait_for(AUDIT_LINE);
    drop(socket);
    faults.heal_disk();

    eventually("no key is left", || RespClient::connect(&server).query("DBSIZE") == ":0");
}

#[test]
fn waiting_flushes_share_one_pass_that_sees_the_later_keys() {
    let (server, faults, _dir) = start_filled(MANY_KEYS);
    faults.slow_syncs(Duration::from_millis(800));
    let mut first = send(&server, "FLUSHDB");
    server.wait_for(AUDIT_LINE);

    // The running pass has already gone past this key.
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("SET a 1"), "+OK");
    faults.break_disk("stall");
    let mut retries = [(); 5].map(|()| send(&server, "FLUSHDB"));
    eventually("all are waiting", || server.log().matches("so it takes steps").count() == 6);

    faults.heal_disk();
    assert_eq!(first.next(), "+OK");
    assert_eq!(retries.each_mut().map(RespClient::next), ["+OK"; 5]);
    assert_eq!(wire.query("DBSIZE"), ":0");
    // Each batch has a line, and so would a pass that finds nothing.
    let lines = server.stop().matches(AUDIT_LINE).count();
    assert_eq!(lines, 23 + 1);
}

#[test]
fn stop_of_the_server_logs_the_flush_that_it_interrupts() {
    let (server, faults, _dir) = start_filled(MANY_KEYS);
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
    RespClient::connect(cluster.server(leader)).fill(names(MANY_KEYS));

    let wire = send(cluster.server(follower), "FLUSHDB");
    cluster.server(follower).wait_for(AUDIT_LINE);
    drop(wire);
    cluster.kill(leader);

    eventually("no key is left", || {
        let reply = RespClient::connect(cluster.server(follower)).try_query("DBSIZE");
        reply.is_ok_and(|reply| reply == ":0")
    });
}

#[test]
fn crash_during_a_flush_that_fits_a_transaction_leaves_all_keys_or_none() {
    let (mut server, faults, dir) = start_filled(100_000);
    faults.slow_syncs(Duration::from_millis(800));
    let mut reader = RespClient::connect(&server);
    let _flushing = send(&server, "FLUSHDB");
    eventually("the first key is gone", || reader.query("EXISTS k0") == ":0");
    server.signal(Signal::KILL);
    server.wait();

    let server = ServerProcess::start(&dir.path().join("data"), &LISTEN);
    assert_eq!(RespClient::connect(&server).query("DBSIZE"), ":0");
}

test_each_deployment!(larger_flush_deletes_exactly_the_keys_that_existed_at_its_start);

fn larger_flush_deletes_exactly_the_keys_that_existed_at_its_start(
    server: &ServerProcess,
    other: &ServerProcess,
) {
    // Each pair is the command that creates a key, and the pipeline that creates it again.
    const RECREATIONS: [(&str, &str); 7] = [
        ("SET KEY old", "DEL KEY; SET KEY new"),
        ("SET KEY old", "MULTI; DEL KEY; SET KEY new; APPEND KEY er; EXEC"),
        ("SET KEY old", "EVAL redis.call('DEL','KEY')redis.call('SET','KEY',1) 0"),
        ("RPUSH KEY old", "MULTI; LPOP KEY; RPUSH KEY new; EXEC"),
        ("HSET KEY old 1", "MULTI; HDEL KEY old; HSET KEY new 1; EXEC"),
        ("SET KEY old", "SET z:source new; RENAME z:source KEY"),
        ("SET KEY old", "COPY z:recreated KEY REPLACE"),
    ];
    let recreated: Vec<_> = (0..RECREATIONS.len()).map(|index| format!("z:{index}")).collect();

    let mut wire = RespClient::connect(server);
    wire.fill(names(MANY_KEYS));
    assert_eq!(wire.query("MSET z:recreated old z:busy 0 z:undone 0"), "+OK");
    for (key, (creation, _)) in recreated.iter().zip(RECREATIONS) {
        wire.query(&creation.replace("KEY", key));
    }

    let mut flushing = send(other, "FLUSHDB");
    eventually("the first key is gone", || wire.query("EXISTS k0") == ":0");
    assert_eq!(wire.query("DEL z:recreated"), ":1");
    assert_eq!(wire.query("SET z:recreated new; INCR z:twice"), "+OK; :1");
    assert_eq!(wire.query("INCR z:twice"), ":2");
    for (key, (_, recreation)) in recreated.iter().zip(RECREATIONS) {
        wire.query(&recreation.replace("KEY", key));
    }
    wire.query("MULTI; EVAL redis.call('DEL','z:undone')error('no') 0; SET z:undone 1 XX; EXEC");
    assert_eq!(wire.query("EXISTS z:busy"), ":1", "the flush has not reached these keys yet");

    let mut created = 0;
    while !flushing.has_reply() {
        assert_eq!(wire.query(&format!("SET z:new:{created} 1")), "+OK");
        created += 1;
        wire.query("SET z:busy 1 XX");
    }
    assert_eq!(flushing.next(), "+OK");

    assert_eq!(wire.query("MGET z:recreated z:twice z:busy z:undone"), "[new 2 nil nil]");
    for (key, (_, recreation)) in recreated.iter().zip(RECREATIONS) {
        assert_eq!(wire.query(&format!("EXISTS {key}")), ":1", "{recreation}");
    }
    assert_eq!(wire.query("DBSIZE"), format!(":{}", created + 2 + recreated.len()));
}

#[test]
fn smallest_budget_deletes_many_keys() {
    [Backend::Embedded, Backend::Postgres].into_iter().for_each(delete_with_smallest_budget);
}

fn delete_with_smallest_budget(backend: Backend) {
    const KEYS: usize = 60_000;
    let (server, _storage) = backend.start(&[&LISTEN[..], &["--memory-mb", "64"]].concat());
    let mut wire = RespClient::connect(&server);

    wire.fill(names(KEYS));
    let all_names = names(KEYS).collect::<Vec<_>>().join(" ");
    assert_eq!(wire.query(&format!("DEL {all_names}")), format!(":{KEYS}"));

    wire.fill(names(KEYS));
    let too_many = names(70_000).collect::<Vec<_>>().join(" ");
    assert_starts_with(
        &wire.query(&format!("DEL {too_many}")),
        "-ERR one command can delete at most",
    );
    assert_eq!(wire.query("DBSIZE; FLUSHDB; DBSIZE"), format!(":{KEYS}; +OK; :0"));
}

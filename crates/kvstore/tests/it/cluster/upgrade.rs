//! Tests upgrades from the last release. `make test-upgrade` builds it and runs these tests.

use std::{collections::BTreeSet, path::Path, process::Command};

use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        resp_client::RespClient,
        running::{ServerProcess, eventually, expect_exit, kvstore, run},
    },
};

const REDIS: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];

/// Commands that store a list, a hash with a field TTL and a function, and may be repeated.
const WRITE_STRUCTURES: &str = "DEL list; LPUSH list job; \
    HSETEX hash PXAT 7258118400000 FIELDS 1 f v; \
    FUNCTION LOAD REPLACE #!lua\tname=library\nredis.register_function('f',function()return'called'end)";
const READ_STRUCTURES: &str = "LRANGE list 0 -1; HPEXPIRETIME hash FIELDS 1 f; FCALL f 0";
const STORED_STRUCTURES: &str = "[job]; [:7258118400000]; called";

#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn earlier(arguments: &[&str]) -> Command {
    let binary = std::env::var_os("KVSTORE_TEST_EARLIER_BINARY").expect("run `make test-upgrade`");
    let mut command = Command::new(binary);
    command.env_clear().args(arguments);
    command
}

fn start(nodes: &TestCluster, binary: Command, node: usize) -> ServerProcess {
    let mut command = nodes.command_with_binary(binary.get_program().as_ref(), node, &ALL);
    command.args(REDIS);
    ServerProcess::start_command(command)
}

/// Repeats a Redis command until its reply contains `expected`.
fn wait_for_reply(server: &ServerProcess, command: &str, expected: &str) {
    eventually(&format!("the reply to {command} contains {expected}"), || {
        RespClient::connect(server).try_query(command).is_ok_and(|reply| reply.contains(expected))
    });
}

fn assert_stores_structures(server: &ServerProcess) {
    wait_for_reply(server, &format!("{WRITE_STRUCTURES}; {READ_STRUCTURES}"), STORED_STRUCTURES);
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn rolling_upgrade_works_with_either_version_as_leader() {
    let nodes = TestCluster::with_failovers(3);
    let start_earlier = |node| start(&nodes, earlier(&[]), node);
    let start_current = |node| start(&nodes, kvstore(&[]), node);
    let mut written = BTreeSet::new();
    // Write through each node, and then check that each node has all acknowledged writes.
    let mut exercise = |running: &[ServerProcess]| {
        for server in running {
            let key = format!("k{:03}", written.len());
            eventually("a write", || server.client(&["put", &key, "v"], b"").status.success());
            written.insert(key);
            wait_for_reply(server, "MULTI; SET n 1; INCR n; EXEC", "[+OK :2]");
            assert_stores_structures(server);
        }
        for server in running {
            let listed = expect_exit(&server.client(&["export", "--allow-changes"], b""), 0);
            assert!(written.iter().all(|key| listed.contains(key)), "{listed}");
        }
    };
    let mut running = Vec::from(ALL.map(start_earlier));
    exercise(&running);
    for upgraded in ALL {
        running.remove(upgraded).stop();
        exercise(&running);
        running.insert(upgraded, start_current(upgraded));
        wait_until_healthy(running.get(upgraded).expect("a node"));
        // A leader transfers leadership when it shuts down, so each mix of versions runs under
        // several different leaders.
        for node in ALL {
            running.remove(node).stop();
            exercise(&running);
            running.insert(
                node,
                if node <= upgraded { start_current(node) } else { start_earlier(node) },
            );
            exercise(&running);
        }
    }
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn earlier_node_stores_all_structures_in_a_cluster_that_this_version_has_formed() {
    let nodes = TestCluster::with_failovers(3);
    let mut running = Vec::from(ALL.map(|node| start(&nodes, kvstore(&[]), node)));
    running.iter().for_each(wait_until_healthy);

    // The earlier node remains a follower, so it depends on what the leader has committed.
    running.remove(2).stop();
    running.iter().for_each(|server| wait_for_reply(server, "SET k v", "+OK"));
    assert_stores_structures(&start(&nodes, earlier(&[]), 2));
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn upgraded_node_continues_its_data_directory_and_archive() {
    let fixture = ArchiveFixture::new();
    let [data, restored] = ["data", "restored"].map(|name| fixture.path(name));
    let location = fixture.location();
    let flags = [&["--archive", &location, "--archive-every", "1"][..], &REDIS].concat();

    let mut serve = earlier(&["serve", "--listen", "127.0.0.1:0", "--data-dir", &data]);
    serve.args(&flags);
    let server = ServerProcess::start_command(serve);
    assert_stores_structures(&server);
    wait_until_archived(&server);
    server.stop();

    let server = ServerProcess::start(Path::new(&data), &flags);
    wait_for_reply(&server, READ_STRUCTURES, STORED_STRUCTURES);
    wait_for_reply(&server, "SET k v", "+OK");
    server.stop();

    expect_exit(&run(kvstore(&["restore", &location, "--data-dir", &restored]), b""), 0);
    let server = ServerProcess::start(Path::new(&restored), &REDIS);
    wait_for_reply(&server, READ_STRUCTURES, STORED_STRUCTURES);
    wait_for_reply(&server, "GET k", "v");
}

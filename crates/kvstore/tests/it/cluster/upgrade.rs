//! Tests upgrades from the last release, and from binaries that do not support collections or the
//! `reserve` permission. `make test-upgrade` builds them and runs these tests.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        resp_client::RespClient,
        running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
    },
};

const REDIS: [&str; 2] = ["--redis-listen", "127.0.0.1:0"];

/// A kind of data that an earlier binary must never meet.
struct GatedFeature {
    /// The variable with the path of a binary that lacks the feature.
    earlier_binary: &'static str,
    /// Commands that store such data under `gated`, and may be repeated.
    write: &'static str,
    /// A command that reads the data, and its reply.
    read: &'static str,
    stored: &'static str,
    /// A part of the error until every member has been upgraded.
    refusal: &'static str,
}

const COLLECTIONS: GatedFeature = GatedFeature {
    earlier_binary: "KVSTORE_TEST_BINARY_WITHOUT_COLLECTIONS",
    write: "DEL gated; LPUSH gated job",
    read: "LRANGE gated 0 -1",
    stored: "[job]",
    refusal: "every cluster member has been upgraded",
};

const FIELD_TTLS: GatedFeature = GatedFeature {
    earlier_binary: "KVSTORE_TEST_BINARY_WITHOUT_FIELD_TTLS",
    write: "HSETEX gated PXAT 7258118400000 FIELDS 1 f v",
    read: "HPEXPIRETIME gated FIELDS 1 f",
    stored: "[:7258118400000]",
    refusal: "-ERR not supported: field TTLs and functions are unavailable until every",
};

const FUNCTIONS: GatedFeature = GatedFeature {
    write: "FUNCTION LOAD REPLACE #!lua\tname=gated\nredis.register_function('f',function()return'called'end)",
    read: "FCALL f 0",
    stored: "called",
    ..FIELD_TTLS
};

impl GatedFeature {
    fn wait_until_stored(&self, server: &ServerProcess) {
        wait_for_reply(server, &format!("{}; {}", self.write, self.read), self.stored);
    }
}

#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn binary_in(variable: &str, arguments: &[&str]) -> Command {
    let binary = std::env::var_os(variable).expect(variable);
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

#[track_caller]
fn assert_rejected_as_newer(command: Command) {
    let output = run(command, b"");
    let stderr = text(&output.stderr);
    assert!(!output.status.success() && stderr.contains("use a newer"), "{stderr}");
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn rolling_upgrade_works_with_either_version_as_leader() {
    upgrade_one_node_at_a_time("KVSTORE_TEST_EARLIER_BINARY");
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn rolling_upgrade_works_from_a_binary_without_collections() {
    upgrade_one_node_at_a_time("KVSTORE_TEST_BINARY_WITHOUT_COLLECTIONS");
}

fn upgrade_one_node_at_a_time(variable: &str) {
    let nodes = TestCluster::with_failovers(3);
    let start_earlier = |node| start(&nodes, binary_in(variable, &[]), node);
    let start_current = |node| start(&nodes, kvstore(&[]), node);
    let mut written = BTreeSet::new();
    // Write through each node, and then check that each node has all acknowledged writes.
    let mut exercise = |running: &[ServerProcess]| {
        for server in running {
            let key = format!("k{:03}", written.len());
            eventually("a write", || server.client(&["put", &key, "v"], b"").status.success());
            written.insert(key);
            // A follower forwards this transaction only if the leader is new enough.
            wait_for_reply(server, "MULTI; SET n 1; INCR n; EXEC", "[+OK :2]");
        }
        for server in running {
            let listed = expect_exit(&server.client(&["export"], b""), 0);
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
fn reserve_token_needs_every_member_upgraded() {
    let nodes = TestCluster::with_failovers(3);
    let start = |binary: Command, node| {
        let mut command = nodes.command_with_binary(binary.get_program().as_ref(), node, &ALL);
        command.args(REDIS).env("KVSTORE_TOKEN", "root-secret");
        ServerProcess::start_command(command)
    };
    let released = || binary_in("KVSTORE_TEST_BINARY_WITHOUT_RESERVE", &[]);
    let upgraded = [0, 1].map(|node| start(kvstore(&[]), node));
    let create = || {
        let mut command = kvstore(&["token", "create", "worker", "--rights", "read,write,reserve"]);
        command.env("KVSTORE_URL", &upgraded[0].url).env("KVSTORE_TOKEN", "root-secret");
        run(command, b"")
    };
    let last = start(released(), 2);
    wait_for_reply(&last, "AUTH root-secret; SET k v", "+OK; +OK");
    assert!(text(&create().stderr).contains("every cluster member has been upgraded"));
    last.stop();

    let last = start(kvstore(&[]), 2);
    let mut token = String::new();
    eventually("the token is created", || {
        token = text(&create().stdout).trim().to_owned();
        !token.is_empty()
    });
    wait_for_reply(&last, &format!("AUTH {token}; SET k v"), "+OK; +OK");
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn collections_are_enabled_only_after_every_member_has_been_upgraded() {
    assert_enabled_after_the_last_member(&COLLECTIONS);
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn field_ttls_are_enabled_only_after_every_member_has_been_upgraded() {
    assert_enabled_after_the_last_member(&FIELD_TTLS);
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn functions_are_enabled_only_after_every_member_has_been_upgraded() {
    assert_enabled_after_the_last_member(&FUNCTIONS);
}

fn assert_enabled_after_the_last_member(feature: &GatedFeature) {
    let earlier = |arguments: &[&str]| binary_in(feature.earlier_binary, arguments);
    let nodes = TestCluster::with_failovers(3);
    let mut running = Vec::from(ALL.map(|node| start(&nodes, earlier(&[]), node)));
    wait_until_healthy(running.first().expect("a node"));
    // The first node is upgraded, downgraded and upgraded again.
    for (node, binary) in
        [(0, kvstore(&[])), (0, earlier(&[])), (0, kvstore(&[])), (1, kvstore(&[]))]
    {
        running.remove(node).stop();
        running.insert(node, start(&nodes, binary, node));
        wait_for_reply(running.get(node).expect("a node"), "SET k v", "+OK");
    }
    let assert_rejected = |upgraded: &[ServerProcess]| {
        for server in upgraded {
            wait_for_reply(server, "SET k v", "+OK");
            wait_for_reply(server, feature.write, feature.refusal);
            wait_for_reply(server, "EXISTS gated", ":0");
        }
    };
    assert_rejected(running.get(..2).expect("two nodes"));
    running.remove(2).stop();
    assert_rejected(&running);

    let last = start(&nodes, kvstore(&[]), 2);
    feature.wait_until_stored(&last);
    last.stop();
    for server in &running {
        feature.wait_until_stored(server);
    }

    assert_rejected_as_newer(nodes.command_with_binary(
        earlier(&[]).get_program().as_ref(),
        2,
        &ALL,
    ));
    let identity = fs::read_to_string(nodes.data(2).join("IDENTITY")).expect("a file");
    let id = identity.split_once("id ").and_then(|(_, id)| id.get(..16)).expect("an ID");
    fs::remove_dir_all(nodes.data(2)).expect("removable");
    let empty = start(&nodes, earlier(&[]), 2);
    let member = running.first().expect("a node");
    let output = member.client(&["cluster", "replace", id, &empty.url], b"");
    let stderr = text(&output.stderr);
    assert!(!output.status.success() && stderr.contains("upgrade that node"), "{stderr}");
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn binary_without_collections_rejects_upgraded_data_directory_backup_and_archive() {
    assert_files_rejected_by_earlier_binary(&COLLECTIONS);
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn binary_without_field_ttls_rejects_upgraded_data_directory_backup_and_archive() {
    assert_files_rejected_by_earlier_binary(&FIELD_TTLS);
}

#[test]
#[ignore = "needs the binary of an earlier commit; run `make test-upgrade`"]
fn binary_without_functions_rejects_upgraded_data_directory_backup_and_archive() {
    assert_files_rejected_by_earlier_binary(&FUNCTIONS);
}

fn assert_files_rejected_by_earlier_binary(feature: &GatedFeature) {
    let earlier = |arguments: &[&str]| binary_in(feature.earlier_binary, arguments);
    let fixture = ArchiveFixture::new();
    let [data, backup, restored] = ["data", "backup", "restored"].map(|name| fixture.path(name));
    let location = fixture.location();
    let serve = || earlier(&["serve", "--listen", "127.0.0.1:0", "--data-dir", &data]);
    let archive = ["--archive", &location, "--archive-every", "1"];
    let mut first = serve();
    first.args(archive);
    let server = ServerProcess::start_command(first);
    expect_exit(&server.client(&["put", "k", "v"], b""), 0);
    wait_until_archived(&server);
    server.stop();

    let server = ServerProcess::start(Path::new(&data), &[&archive[..], &REDIS].concat());
    wait_for_reply(&server, "GET k", "v");
    feature.wait_until_stored(&server);
    expect_exit(&server.client(&["backup", &backup], b""), 0);
    server.stop();
    assert_rejected_as_newer(serve());
    for source in [&backup, &location] {
        assert_rejected_as_newer(earlier(&["restore", source, "--data-dir", &restored]));
    }
    expect_exit(&run(kvstore(&["restore", &location, "--data-dir", &restored]), b""), 0);
    wait_for_reply(
        &ServerProcess::start(Path::new(&restored), &REDIS),
        feature.read,
        feature.stored,
    );
}

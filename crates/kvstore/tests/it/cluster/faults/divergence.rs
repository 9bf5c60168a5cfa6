//! Tests rolled-back and forked logs, and the manual's procedures for resolving the divergence
//! alarm.

use std::{fs, path::Path, process::Command};

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        running::{eventually, expect_exit, run},
    },
};

const MANUAL_PAGE: &str = include_str!("../../../../../../docs/operations/cluster.md");
const ALARM: &str = "this node has diverged from its cluster";
/// The index of a spare node that is never started. Its data directory holds a disk image of node 1.
const IMAGE_NODE: usize = 3;

/// Returns, for each member, the index of the last committed entry that `node` knows the member has
/// had on disk. Nodes use these indexes to detect a rolled-back disk.
fn known_log_ends(harness: &TestCluster, node: usize) -> Vec<u64> {
    let ends = fs::read_to_string(harness.data(node).join("LOG_ENDS")).unwrap_or_default();
    ends.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
}

#[test]
fn a_rolled_back_node_does_not_vote_if_the_network_comes_up_late() {
    let mut harness = TestCluster::with_three_nodes();
    harness.stop(1);
    harness.copy_data(1, IMAGE_NODE);
    let before = known_log_ends(&harness, IMAGE_NODE).into_iter().max().unwrap_or(0);
    harness.start(1);
    (0..5).for_each(|_| harness.put(1, "between"));
    eventually("node 2 knows that all logs have grown", || {
        known_log_ends(&harness, 2).into_iter().filter(|end| *end > before + 3).count() == 3
    });
    harness.stop(2);
    harness.copy_data(2, 4);
    harness.put(1, "last");
    ALL.into_iter().for_each(|node| harness.kill(node));
    // Nodes poll each other's status periodically. Once the network is up, node 1 may receive a
    // vote request before or after the next poll, so repeat the scenario several times.
    for _ in 0..4 {
        harness.copy_data(IMAGE_NODE, 1);
        harness.copy_data(4, 2);
        harness.nodes.iter().for_each(|node| node.proxy.refuse());
        harness.start(1);
        harness.start(2);
        eventually("a poll has failed", || {
            [1, 2]
                .into_iter()
                .all(|node| harness.metric(node, "kvstore_cluster_has_leader") == Some(0.0))
        });
        harness.heal_network();
        eventually("the rolled-back node raises the alarm", || {
            assert!(
                !harness.is_leader(1) && !harness.is_leader(2),
                "a node without the last write was elected"
            );
            harness.health(1).contains("was rolled back")
        });
        assert!(!harness.is_leader(2), "a node without the last write was elected");
        ALL.into_iter().for_each(|node| harness.kill(node));
    }
}

/// Builds a cluster with a forked log. Only node 0 has the acknowledged key `lost`. Nodes 1 and 2
/// have continued without that key and have written the key `instead`.
fn forked_cluster() -> TestCluster {
    let mut harness = TestCluster::with_three_nodes();
    harness.stop(2);
    harness.stop(1);
    harness.copy_data(1, IMAGE_NODE);
    harness.start(1);
    harness.put(0, "lost");
    harness.stop(0);
    harness.stop(1);
    harness.copy_data(IMAGE_NODE, 1);
    harness.start(1);
    harness.start(2);
    // These leadership transfers give the new history the higher term. They also ensure that nodes
    // 1 and 2 both serve requests.
    [1, 2, 1, 2]
        .into_iter()
        .for_each(|node| harness.run_until_success(1, &["cluster", "lead", &harness.url(node)]));
    harness.put(1, "instead");
    assert!(!harness.has_key(1, "lost") && !harness.has_key(2, "lost"));
    harness.start(0);
    eventually("the node with the lost write raises the alarm", || {
        harness.health(0).contains(ALARM)
    });
    harness
}

#[test]
fn the_divergence_alarm_is_visible_everywhere_and_survives_a_restart() {
    let mut harness = forked_cluster();
    for _ in 0..2 {
        eventually("the metric is set", || {
            harness.metric(0, "kvstore_cluster_diverged") == Some(1.0)
        });
        eventually("another node shows the alarm", || harness.status_of(0, 1).contains(ALARM));
        expect_exit(&harness.server(1).client(&["cluster", "status", "--check"], b""), 1);
        for path in ["kv/lost/", "kv/lost/?consistency=stale", "changes/?wait=1"] {
            let response = harness.server(0).http_get(&format!("/kv-store/v1/{path}"));
            assert!(
                response.starts_with("HTTP/1.1 503") && response.contains("node_diverged"),
                "{response}"
            );
        }
        harness.stop(0);
        harness.start(0);
    }
    assert_eq!(harness.metric(1, "kvstore_cluster_diverged"), Some(0.0));
    // The diverged node must not form a majority with another node.
    harness.kill(2);
    eventually("writes stop", || harness.request(1, "PUT", "k") >= 503);
}

/// The numbered steps under a heading of the manual. A test must perform all of them, in order.
struct NumberedProcedure(std::vec::IntoIter<&'static str>);

impl NumberedProcedure {
    fn under(heading: &str) -> Self {
        let section = MANUAL_PAGE
            .split_once(&format!("# {heading}\n"))
            .expect("the heading")
            .1
            .split("\n#")
            .next()
            .unwrap_or_default();
        let steps = section.lines().filter_map(|line| {
            line.split_once(". ").filter(|(number, _)| number.parse::<u8>().is_ok())
        });
        Self(steps.map(|(_, step)| step).collect::<Vec<_>>().into_iter())
    }

    /// Asserts that the next step begins with `words` and contains no command. The caller then
    /// performs the step.
    fn expect_step_without_command(&mut self, words: &str) {
        let step = self.0.next().expect("another step");
        assert!(step.starts_with(words) && !step.contains('`'), "{step}");
    }

    /// Runs the next step's command in a shell, retrying until it exits with `code`. Returns its
    /// stdout.
    fn run(&mut self, variables: &[(&str, &str)], code: i32) -> String {
        let script =
            self.0.next().and_then(|step| step.split('`').nth(1)).expect("a step with a command");
        let directory = Path::new(env!("CARGO_BIN_EXE_kvstore"))
            .parent()
            .expect("a directory")
            .display()
            .to_string();
        let mut output = None;
        eventually(script, || {
            let mut shell = Command::new("sh");
            shell
                .args(["-uc", script])
                .env_clear()
                .env("PATH", format!("{directory}:/usr/bin:/bin"))
                .envs(variables.iter().copied());
            output.insert(run(shell, b"")).status.code() == Some(code)
        });
        expect_exit(&output.expect("an output"), code)
    }
}

impl Drop for NumberedProcedure {
    fn drop(&mut self) {
        assert!(
            self.0.len() == 0 || std::thread::panicking(),
            "steps were not performed: {:?}",
            self.0
        );
    }
}

fn directory(harness: &TestCluster, node: usize) -> String {
    harness.data(node).display().to_string()
}

#[test]
fn documented_procedure_replaces_a_diverged_node() {
    let (mut harness, mut steps) =
        (forked_cluster(), NumberedProcedure::under("Continue with the data of the other nodes"));
    let server = harness.server(1).url.clone();
    eventually("another node shows the alarm", || harness.status_of(0, 1).contains(ALARM));
    let status = steps.run(&[("KVSTORE_URL", &server)], 0);
    let fields: Vec<_> =
        status.lines().find(|line| line.contains(ALARM)).expect("the alarm").split('\t').collect();
    steps.expect_step_without_command("Stop the diverged node");
    harness.stop(0);
    steps.run(&[("DIR", &directory(&harness, 0))], 0);
    steps.expect_step_without_command("Start the node");
    harness.start(0);
    steps.run(&[("KVSTORE_URL", &server), ("ID", fields[0]), ("URL", fields[1])], 0);
    steps.run(&[("KVSTORE_URL", &server)], 0);
    assert!(harness.has_key(0, "instead") && !harness.has_key(0, "lost"));
    assert_eq!(harness.metric(0, "kvstore_cluster_diverged"), Some(0.0));
}

#[test]
fn documented_procedure_keeps_the_data_of_a_diverged_node() {
    let (mut harness, mut steps) =
        (forked_cluster(), NumberedProcedure::under("Continue with the data of one node"));
    steps.expect_step_without_command("Stop all nodes");
    ALL.into_iter().for_each(|node| harness.stop(node));
    steps.run(&[("DIR", &directory(&harness, 0))], 0);
    let mut repeated_step =
        NumberedProcedure(steps.0.clone().take(1).collect::<Vec<_>>().into_iter());
    steps.run(&[("DIR", &directory(&harness, 1))], 0);
    repeated_step.run(&[("DIR", &directory(&harness, 2))], 0);
    steps.expect_step_without_command("Start all nodes");
    ALL.into_iter().for_each(|node| harness.start(node));
    steps.run(&[("KVSTORE_URL", &harness.server(0).url)], 0);
    wait_until_healthy(harness.server(1));
    assert!(harness.has_key(1, "lost") && !harness.has_key(1, "instead"));
}

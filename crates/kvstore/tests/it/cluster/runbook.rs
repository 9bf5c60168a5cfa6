//! Runs the commands of the procedures in `docs/operations/cluster.md`, unchanged and in order.

use std::{
    collections::VecDeque,
    fs,
    path::Path,
    process::{Command, Output},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    cluster_nodes::{ALL, TestCluster},
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

const MANUAL_PAGE: &str = include_str!("../../../../../docs/operations/cluster.md");

/// Returns the heading and the text of each procedure (a `###` section) in `part`, which is all or
/// part of [`MANUAL_PAGE`].
fn procedures(part: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    part.split("\n### ")
        .skip(1)
        .filter_map(|section| section.split("\n## ").next()?.split_once('\n'))
}

/// The commands of a documented procedure that have not been run yet. A test fails if any remain
/// when it ends.
struct RunbookProcedure(VecDeque<&'static str>);

impl RunbookProcedure {
    fn of(title: &str) -> Self {
        let (_, steps) = procedures(MANUAL_PAGE)
            .find(|(first, _)| *first == title)
            .expect("a procedure with this title");
        Self(
            steps
                .split('`')
                .skip(1)
                .step_by(2)
                .filter_map(|code| code.strip_prefix("kvstore "))
                .collect(),
        )
    }

    /// Returns the next command, with its uppercase placeholders replaced by `values`.
    fn next(&mut self, values: &[(&str, &str)]) -> Vec<String> {
        let argument = |argument: &'static str| {
            let value = values.iter().find(|(name, _)| *name == argument).map(|(_, value)| *value);
            assert!(
                value.is_some() || !argument.bytes().all(|byte| byte.is_ascii_uppercase()),
                "no value for {argument}"
            );
            value.unwrap_or(argument).to_owned()
        };
        self.0
            .pop_front()
            .expect("one more command in the procedure")
            .split(' ')
            .map(argument)
            .collect()
    }

    /// Runs the next command against a server and returns its stdout. The command is retried until
    /// it succeeds, because an election may be in progress.
    fn run_until_success(&mut self, server: &ServerProcess, values: &[(&str, &str)]) -> String {
        let (arguments, mut output) = (self.next(values), None);
        eventually(&arguments.join(" "), || {
            let attempt: &Output = output.insert(run_against(server, &arguments));
            eprint!("{}", text(&attempt.stderr));
            attempt.status.success()
        });
        text(&output.expect("an output").stdout)
    }

    /// Runs the next command, which does not need a server.
    fn run_offline(&mut self, values: &[(&str, &str)]) {
        let mut command = kvstore(&[]);
        command.args(self.next(values));
        expect_exit(&run(command, b""), 0);
    }

    /// Wipes a node and runs the last two commands of the procedure, which replace it with an
    /// empty node.
    fn replace(&mut self, cluster: &mut TestCluster, node: usize) {
        cluster.node_mut(node).wipe().expect("removable");
        cluster.start(node);
        let (other, url) = (cluster.server((node + 1) % 3), cluster.url(node));
        let lost = find_node_id(&self.run_until_success(other, &[]), &url);
        self.run_until_success(other, &[("ID", &lost), ("URL", &url)]);
        assert_healthy(cluster, ALL);
    }
}

impl Drop for RunbookProcedure {
    fn drop(&mut self) {
        assert!(
            self.0.is_empty() || std::thread::panicking(),
            "these commands of the procedure were not run: {:?}",
            self.0
        );
    }
}

fn run_against(server: &ServerProcess, arguments: &[String]) -> Output {
    server.client(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), b"")
}

/// Returns the ID of the node with this URL in the output of `cluster status`.
fn find_node_id(status: &str, url: &str) -> String {
    let line = status.lines().find(|line| line.split('\t').nth(1) == Some(url));
    line.and_then(|line| line.split('\t').next()).expect("a node with this URL").to_owned()
}

fn utf8(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Starts a three-node cluster that contains the key `k`.
fn start_cluster(arguments: &[&str]) -> TestCluster {
    let cluster = TestCluster::with_failovers(4).started(arguments);
    cluster.put(0, "k");
    assert_healthy(&cluster, ALL);
    cluster
}

/// Asserts that the cluster has three voters and that each of them serves the key `k`. This avoids
/// `cluster status --check`, which also fails if a disk is busy.
fn assert_healthy(cluster: &TestCluster, members: [usize; 3]) {
    for node in members {
        eventually("three voting members", || {
            let status = cluster.status(node);
            status.lines().count() == 3 && !status.contains("\tlearner\t")
        });
        eventually("the entry", || {
            text(&cluster.server(node).client(&["get", "k"], b"").stdout) == "v"
        });
    }
}

#[test]
fn each_procedure_has_a_test() {
    let tests = include_str!("runbook.rs");
    let rest = MANUAL_PAGE.split_once("\n## Recover from failures\n").expect("the section").1;
    let failures = rest.split("\n## ").next().unwrap_or_default();
    assert_eq!(procedures(failures).count(), 6);
    for (title, _) in procedures(failures) {
        assert!(
            tests.contains(&format!("RunbookProcedure::of({title:?})")),
            "no test for {title:?}"
        );
    }
}

#[test]
fn a_lost_machine_is_replaced() {
    RunbookProcedure::of("Replace a failed node").replace(&mut start_cluster(&[]), 1);
}

#[test]
fn node_without_its_log_fails_to_start_and_is_replaced() {
    let mut cluster = start_cluster(&[]);
    cluster.stop(1);
    fs::remove_dir_all(cluster.data(1).join("raft")).expect("removable");
    expect_exit(&run(cluster.command(1, &ALL), b""), 4);
    RunbookProcedure::of("Replace a failed node").replace(&mut cluster, 1);
}

#[test]
fn rolled_back_node_is_rejected_and_replaced() {
    let (mut cluster, images) = (start_cluster(&[]), TempDir::new().expect("a directory"));
    let copy = |from: &Path, to: &Path| {
        assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success())
    };
    let node = (cluster.roles()[0] + 1) % 3;
    let (data, image) = (cluster.data(node), images.path().join("image"));
    cluster.stop(node);
    copy(&data, &image);
    // Only a leader that received the node's acknowledgment can detect the rollback. Retry, because
    // a busy machine may cause an election in between.
    eventually("the node is rejected", || {
        cluster.kill(node);
        cluster.start(node);
        ["later", "still later"].into_iter().for_each(|key| cluster.put(node, key));
        cluster.stop(node);
        fs::remove_dir_all(&data).expect("removable");
        copy(&image, &data);
        cluster.start(node);
        let is_rejected =
            || cluster.server(node).http_get("/kv-store/v1/health/").contains("was rolled back");
        eventually("the node is rejected or serves requests", || {
            is_rejected() || cluster.server(node).client(&["get", "later"], b"").status.success()
        });
        is_rejected()
    });
    assert!(cluster.server(node).http_get("/readyz").starts_with("HTTP/1.1 503"));
    RunbookProcedure::of("Replace a failed node").replace(&mut cluster, node);
}

#[test]
fn stale_reads_continue_during_temporary_quorum_loss() {
    let (mut cluster, mut procedure) =
        (start_cluster(&[]), RunbookProcedure::of("Recover from a temporary loss of quorum"));
    cluster.kill_nodes(&[1, 2]);
    eventually("the node is not ready", || {
        cluster.server(0).http_get("/readyz").starts_with("HTTP/1.1 503")
    });
    assert!(
        cluster
            .server(0)
            .http_get("/kv-store/v1/kv/k/?consistency=stale")
            .starts_with("HTTP/1.1 200")
    );
    expect_exit(&cluster.server(0).client(&["put", "refused", "v"], b""), 2);
    cluster.start(1);
    cluster.put(0, "again");
    cluster.start(2);
    procedure.run_until_success(cluster.server(0), &[]);
}

#[test]
fn permanent_quorum_loss_is_recovered_from_one_node() {
    let (mut cluster, mut procedure) =
        (start_cluster(&[]), RunbookProcedure::of("Recover from a permanent loss of quorum"));
    let revision = cluster.server(0).revision("k");
    cluster.kill_nodes(&[1, 2]);
    let health: Value =
        serde_json::from_slice(&run_against(cluster.server(0), &procedure.next(&[])).stdout)
            .expect("JSON");
    assert_eq!(health["storage"]["applied_revision"], revision, "{health}");
    cluster.stop(0);
    procedure.run_offline(&[("DIR", utf8(&cluster.data(0)))]);
    cluster.start(0);
    cluster.put(0, "alone");
    (1..3).for_each(|node| fs::remove_dir_all(cluster.data(node)).expect("removable"));
    for node in 1..3 {
        cluster.start(node);
    }
    assert_healthy(&cluster, ALL);
}

#[test]
fn cluster_is_bootstrapped_from_a_backup() {
    let (mut cluster, mut procedure) =
        (start_cluster(&[]), RunbookProcedure::of("Recover from the loss of all nodes"));
    let backups = TempDir::new().expect("a directory");
    let backup = backups.path().join("backup");
    eventually("a backup", || {
        cluster.server(1).client(&["backup", utf8(&backup)], b"").status.success()
    });
    cluster = TestCluster::with_failovers(3);
    let (data, url) = (cluster.data(0), cluster.url(0));
    let values = [("SOURCE", utf8(&backup)), ("DIR", utf8(&data)), ("URL", &url)];
    procedure.run_offline(&values);
    procedure.run_offline(&values);
    ALL.into_iter().for_each(|node| cluster.start(node));
    assert_healthy(&cluster, ALL);
}

#[test]
fn a_node_moves_to_a_new_address_with_its_data() {
    let (mut cluster, mut procedure) =
        (start_cluster(&[]), RunbookProcedure::of("Change the address of a node"));
    let id = find_node_id(&cluster.status(0), &cluster.url(2));
    cluster.stop(2);
    fs::rename(cluster.data(2), cluster.data(3)).expect("movable");
    cluster.start(3);
    cluster.put(3, "before the command");
    procedure.run_until_success(cluster.server(0), &[("URL", &cluster.url(3))]);
    assert_healthy(&cluster, [0, 1, 3]);
    assert_eq!(find_node_id(&cluster.status(0), &cluster.url(3)), id);
}

#[test]
fn cluster_secret_is_rotated_without_losing_members() {
    let [old, new] = ["the-old-secret-0123456789", "the-new-secret-0123456789"];
    let (mut cluster, mut procedure) = (
        start_cluster(&["--cluster-secret", old]),
        RunbookProcedure::of("Rotate the shared secret"),
    );
    let (check, (_, steps)) = (
        procedure.next(&[]),
        procedures(MANUAL_PAGE).find(|(title, _)| title.contains("secret")).expect("the procedure"),
    );
    let rounds: Vec<_> =
        steps.split('`').filter(|code| code.starts_with("--cluster-secret")).collect();
    assert_eq!(rounds.len(), 3, "{steps}");
    for flags in rounds {
        let flags = flags.replace("OLD", old).replace("NEW", new);
        for node in ALL {
            cluster.stop(node);
            cluster.start_with(node, &flags.split(' ').collect::<Vec<_>>());
            cluster.put(node, "during");
            eventually("all nodes are healthy", || {
                run_against(cluster.server(node), &check).status.success()
            });
        }
    }
}

#[test]
fn leadership_is_transferred_away_from_an_unhealthy_leader() {
    let (cluster, mut procedure) =
        (start_cluster(&[]), RunbookProcedure::of("Move leadership from an unhealthy node"));
    let healthy = (cluster.roles()[0] + 1) % 3;
    let id = find_node_id(
        &procedure.run_until_success(cluster.server(healthy), &[]),
        &cluster.url(healthy),
    );
    let arguments = procedure.next(&[("ID", &id)]);
    eventually("the chosen node is the leader", || {
        run_against(cluster.server(healthy), &arguments).status.success()
            && cluster.roles()[0] == healthy
    });
}

/// A free-space threshold above the disk's size simulates a full disk. `make torture-cluster` fills
/// real disks.
#[test]
fn writes_continue_when_one_node_has_a_full_disk() {
    let (mut cluster, mut procedure) =
        (start_cluster(&[]), RunbookProcedure::of("Free a full disk"));
    let full = cluster.roles()[0];
    cluster.stop(full);
    cluster.start_with(full, &["--free-space-floor-mb", "1000000000"]);
    ALL.into_iter().for_each(|node| cluster.put(node, "beside"));
    let status = procedure.next(&[]);
    eventually("the status reports the full disk", || {
        let listed = text(&run_against(cluster.server((full + 1) % 3), &status).stdout);
        listed.lines().any(|line| line.contains(&cluster.url(full)) && line.contains("disk"))
    });
    cluster.stop(full);
    cluster.start(full);
    assert_healthy(&cluster, ALL);
}

#[test]
fn scheduled_backups_on_all_nodes_survive_the_loss_of_one() {
    let (backups, mut procedure) =
        (TempDir::new().expect("a directory"), RunbookProcedure::of("Schedule backups"));
    let serve = procedure.next(&[("DIR", utf8(backups.path()))]);
    let flags = serve.iter().skip(1).map(String::as_str).chain(["--backup-every", "1"]);
    let mut cluster = start_cluster(&flags.collect::<Vec<_>>());
    cluster.kill(0);
    let backup_count = |node| {
        cluster.server(node).log().matches("scheduled backup completed and verified").count()
    };
    for (node, before) in [(1, backup_count(1)), (2, backup_count(2))] {
        eventually("two more backups", || backup_count(node) > before + 1);
    }
}

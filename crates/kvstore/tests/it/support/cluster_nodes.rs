//! Helpers for starting cluster nodes in tests.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use kvstore_testkit::LaunchConfig;
use tempfile::TempDir;

use crate::support::running::{BINARY, ServerProcess, eventually, expect_exit, kvstore, run, text};

/// The data directories and ports of a test's cluster nodes.
pub(crate) struct ClusterLayout {
    dir: TempDir,
    nodes: Vec<LaunchConfig>,
}

impl ClusterLayout {
    pub(crate) fn new(count: usize) -> Self {
        let dir = TempDir::new().expect("a directory");
        let nodes =
            LaunchConfig::cluster(BINARY.as_ref(), dir.path(), "node", count).expect("ports");
        Self { dir, nodes }
    }

    pub(crate) fn node(&self, node: usize) -> &LaunchConfig {
        self.nodes.get(node).expect("a valid node index")
    }

    /// Returns the directory that contains the data directories.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.node(node).data_dir.clone()
    }

    pub(crate) fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.node(node).port())
    }

    /// Starts a node. `all` contains the indexes of the nodes that its `REPLICA_NODES` lists.
    pub(crate) fn start(&self, node: usize, all: &[usize]) -> ServerProcess {
        self.start_with(node, all, &[])
    }

    pub(crate) fn start_with(
        &self,
        node: usize,
        all: &[usize],
        arguments: &[&str],
    ) -> ServerProcess {
        let mut command = self.command(node, all);
        command.args(arguments);
        ServerProcess::start_command(command)
    }

    /// Starts three nodes for a test without failovers. With the default election timeout, a busy
    /// machine that pauses the leader for a second would cause an election.
    pub(crate) fn start_stable(&self, arguments: &[&str]) -> [ServerProcess; 3] {
        let all = [0, 1, 2];
        let arguments = [arguments, &["--election-timeout-ms", "10000"]].concat();
        all.map(|node| self.start_with(node, &all, &arguments))
    }

    /// Returns the `kvstore serve` command for a node. `all` contains the indexes of the nodes that
    /// its `REPLICA_NODES` lists.
    pub(crate) fn command(&self, node: usize, all: &[usize]) -> Command {
        self.command_with_binary(BINARY.as_ref(), node, all)
    }

    /// Like `command`, but uses the given binary.
    pub(crate) fn command_with_binary(&self, binary: &Path, node: usize, all: &[usize]) -> Command {
        let mut launch = self.node(node).clone();
        launch.binary = binary.to_owned();
        launch.set_members(&Vec::from_iter(all.iter().map(|node| self.address(*node))));
        launch.serve_command()
    }

    /// Runs a `kvstore cluster` subcommand on the data directory of a stopped node, and returns its
    /// stderr.
    pub(crate) fn run_offline(&self, subcommand: &str, node: usize, code: i32) -> String {
        let mut command =
            kvstore(&["cluster", subcommand, "--listen", &self.address(node), "--data-dir"]);
        let output = run(
            {
                command.arg(self.data(node));
                command
            },
            b"",
        );
        expect_exit(&output, code);
        text(&output.stderr)
    }
}

/// Waits until one of three nodes is the leader, and returns its index.
pub(crate) fn wait_for_leader(is_leader: impl Fn(usize) -> bool) -> usize {
    let mut leader = None;
    eventually("a leader is elected", || {
        leader = (0..3).find(|node| is_leader(*node));
        leader.is_some()
    });
    leader.expect("the wait ended with a leader")
}

//! Helpers for starting cluster nodes in tests.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use kvstore_testkit::free_port;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

/// The data directories and ports of a test's cluster nodes.
pub(crate) struct ClusterLayout {
    dir: TempDir,
    ports: Vec<u16>,
}

impl ClusterLayout {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            dir: TempDir::new().expect("a directory"),
            ports: (0..count).map(|_| free_port().expect("a port")).collect(),
        }
    }

    /// Returns the directory that contains the data directories.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    pub(crate) fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports.get(node).expect("a valid node index"))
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

    /// Returns the `kvstore serve` command for a node. `all` contains the indexes of the nodes that
    /// its `REPLICA_NODES` lists.
    pub(crate) fn command(&self, node: usize, all: &[usize]) -> Command {
        self.command_with_binary(kvstore(&[]), node, all)
    }

    /// Like `command`, but uses the given binary.
    pub(crate) fn command_with_binary(
        &self,
        mut command: Command,
        node: usize,
        all: &[usize],
    ) -> Command {
        command.args(["serve", "--listen", &self.address(node), "--data-dir"]);
        let all: Vec<_> = all.iter().map(|node| self.address(*node)).collect();
        command.arg(self.data(node)).env("REPLICA_NODES", all.join(","));
        command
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

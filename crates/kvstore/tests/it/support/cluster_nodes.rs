//! Adapts the deployment of `kvstore-testkit` to tests, which fail instead of returning errors.

use std::{
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::Command,
};

use kvstore_testkit::Deployment;
use tempfile::TempDir;

use crate::support::running::{BINARY, ServerProcess, eventually, expect_exit, kvstore, run, text};

pub(crate) const ALL: [usize; 3] = [0, 1, 2];

/// The nodes of a test. The cluster owns the servers from `start`, and the caller those from `spawn`.
pub(crate) struct TestCluster {
    deployment: Deployment<ServerProcess>,
    dir: TempDir,
}

impl TestCluster {
    /// Configures a single node, or three members and spare machines. The time limits are long, and
    /// no stall of a busy machine causes an election.
    pub(crate) fn new(machines: usize) -> Self {
        let mut cluster = Self::with_failovers(machines);
        cluster.set("KVSTORE_TIME_LIMITS", "long");
        cluster.set("KVSTORE_ELECTION_TIMEOUT_MS", "5000");
        cluster
    }

    /// Like `new`, but with the default timeouts. The test must tolerate an election at any time.
    pub(crate) fn with_failovers(machines: usize) -> Self {
        let (dir, members) = (TempDir::new().expect("a directory"), machines.min(3));
        let deployment =
            Deployment::new(BINARY.as_ref(), dir.path(), "node", members, machines - members);
        let mut cluster = Self { deployment: deployment.expect("ports"), dir };
        cluster.set("KVSTORE_REDIS_PROTECT_DB0", "false");
        cluster
    }

    /// Lets the test break the network, and the disk and the clock of each node.
    pub(crate) fn with_faults(self) -> Self {
        Self { deployment: self.deployment.with_faults().expect("proxies and a library"), ..self }
    }

    /// Starts the members, and waits until each of them serves reads.
    pub(crate) fn started(mut self, arguments: &[&str]) -> Self {
        self.all().into_iter().for_each(|node| self.start_with(node, arguments));
        self.wait_until_serving(&self.all()).expect("the nodes serve reads");
        self
    }

    /// Returns the directory that contains the data directories and the logs.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.node(node).launch.data_dir.clone()
    }

    pub(crate) fn address(&self, node: usize) -> String {
        self.node(node).address()
    }

    /// Returns the URL at which the other nodes reach `node`.
    pub(crate) fn url(&self, node: usize) -> String {
        self.node(node).url.clone()
    }

    pub(crate) fn server(&self, node: usize) -> &ServerProcess {
        self.node(node).server.as_ref().expect("a running node")
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.start_with(node, &[]);
    }

    pub(crate) fn start_with(&mut self, node: usize, arguments: &[&str]) {
        self.start_node_with(node, arguments).expect("the node starts");
    }

    pub(crate) fn stop(&mut self, node: usize) {
        self.node_mut(node).stop().expect("a clean shutdown");
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.kill_nodes(&[node]);
    }

    /// Returns the leader, followed by the two other members.
    pub(crate) fn roles(&self) -> [usize; 3] {
        let leader = wait_for_leader(|node| self.is_leader(node));
        ALL.map(|offset| (leader + offset) % 3)
    }

    pub(crate) fn is_leader(&self, node: usize) -> bool {
        self.node(node).server.as_ref().is_some_and(ServerProcess::is_leader)
    }

    /// Runs a client command, retrying until it succeeds.
    pub(crate) fn run_until_success(&self, node: usize, arguments: &[&str]) {
        eventually(&arguments.join(" "), || {
            self.server(node).client(arguments, b"").status.success()
        });
    }

    pub(crate) fn put(&self, node: usize, key: &str) {
        self.run_until_success(node, &["put", key, "v"]);
    }

    pub(crate) fn status(&self, node: usize) -> String {
        text(&self.server(node).client(&["cluster", "status"], b"").stdout)
    }

    /// Starts a node. `all` contains the indexes of the nodes that its `REPLICA_NODES` lists.
    pub(crate) fn spawn(&self, node: usize, all: &[usize], arguments: &[&str]) -> ServerProcess {
        let mut command = self.command(node, all);
        command.args(arguments);
        ServerProcess::start_command(command)
    }

    pub(crate) fn spawn_members(&self, arguments: &[&str]) -> [ServerProcess; 3] {
        ALL.map(|node| self.spawn(node, &ALL, arguments))
    }

    /// Returns the `kvstore serve` command that `spawn` runs.
    pub(crate) fn command(&self, node: usize, all: &[usize]) -> Command {
        self.command_with_binary(BINARY.as_ref(), node, all)
    }

    pub(crate) fn command_with_binary(&self, binary: &Path, node: usize, all: &[usize]) -> Command {
        let mut launch = self.node(node).launch.clone();
        launch.binary = binary.to_owned();
        launch.set_members(&Vec::from_iter(all.iter().map(|node| self.address(*node))));
        launch.serve_command()
    }

    /// Runs a `kvstore cluster` subcommand on the data directory of a stopped node, and returns its
    /// stderr.
    pub(crate) fn run_offline(&self, subcommand: &str, node: usize, code: i32) -> String {
        let mut command = kvstore(&["cluster", subcommand, "--listen", &self.address(node)]);
        command.arg("--data-dir").arg(self.data(node));
        let output = run(command, b"");
        expect_exit(&output, code);
        text(&output.stderr)
    }
}

impl Deref for TestCluster {
    type Target = Deployment<ServerProcess>;

    fn deref(&self) -> &Self::Target {
        &self.deployment
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.deployment
    }
}

/// Waits until one of three nodes is the leader, and returns its index.
pub(crate) fn wait_for_leader(is_leader: impl Fn(usize) -> bool) -> usize {
    let find = || {
        ALL.into_iter().find(|node| is_leader(*node)).ok_or_else(|| anyhow::anyhow!("no leader"))
    };
    kvstore_testkit::retry_blocking("a leader", find).expect("an election")
}

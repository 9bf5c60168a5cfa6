//! Manages a running `kvstore serve` process together with a client for it.

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use kvstore_client::{Client, Retries};
use kvstore_testkit::{ChildProcess, LaunchConfig, eventually};

/// A running server. Dropping it kills the process.
pub(crate) struct ServerUnderTest {
    pub(crate) process: ChildProcess,
    pub(crate) client: Client,
    /// The time from launching the process until it was listening.
    pub(crate) startup_time: Duration,
}

impl ServerUnderTest {
    /// Starts a server and waits until it is listening.
    pub(crate) async fn start(launch: &LaunchConfig) -> anyhow::Result<ServerUnderTest> {
        let started = Instant::now();
        let process = launch.start().await?;
        let startup_time = started.elapsed();
        Ok(ServerUnderTest {
            process,
            client: Client::new(&launch.url(), None)?.with_retries(Retries::KeyedWrites),
            startup_time,
        })
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) async fn kill(mut self) -> anyhow::Result<()> {
        self.process.kill().await
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) async fn stop(mut self) -> anyhow::Result<ExitStatus> {
        self.process.stop().await
    }
}

/// A node's clients for both protocols.
#[derive(Clone)]
pub(crate) struct NodeClients {
    pub(crate) http: Client,
    pub(crate) redis: redis::Client,
}

impl NodeClients {
    pub(crate) fn new(http: &Client, redis: &redis::Client) -> Self {
        Self { http: http.clone().with_retries(Retries::KeyedWrites), redis: redis.clone() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ObservedLeader {
    pub(crate) index: usize,
    pub(crate) term: u64,
}

/// Waits until one of the nodes, each given with its index, reports that it is the leader and no
/// reachable node knows a later term.
pub(crate) async fn wait_for_leader(nodes: &[(usize, &Client)]) -> anyhow::Result<ObservedLeader> {
    eventually("a leader", async || {
        let mut views = Vec::new();
        for &(index, client) in nodes {
            let Ok(health) = client.health().await else { continue };
            let term = health.document.pointer("/cluster/term").and_then(|term| term.as_u64());
            let role = health.document.pointer("/cluster/role");
            views.push((term, role.is_some_and(|role| role == "leader"), index));
        }
        match views.iter().max() {
            Some(&(Some(term), true, index)) => Ok(ObservedLeader { index, term }),
            _ => anyhow::bail!("(term, is leader, index) of each node: {views:?}"),
        }
    })
    .await
}

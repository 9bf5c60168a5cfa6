//! Pairs a running `kvstore serve` process, or the nodes of a deployment, with clients.

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use kvstore_client::{Client, Retries};
use kvstore_testkit::{ChildProcess, Deployment, LaunchConfig, Node, PROBE_TIMEOUT};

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
    pub(crate) fn of(deployment: &Deployment) -> Vec<Self> {
        let clients = |(http, node): (Client, &Node)| {
            let redis = redis::Client::open(format!("redis://{}", node.redis_address));
            Self { http, redis: redis.expect("a valid URL") }
        };
        http_clients(deployment).into_iter().zip(deployment.members()).map(clients).collect()
    }
}

/// Returns one client per member.
pub(crate) fn http_clients(deployment: &Deployment) -> Vec<Client> {
    let client = |node: &Node| Client::new(&node.launch.url(), None).expect("a valid URL");
    deployment.members().map(|node| client(node).with_retries(Retries::KeyedWrites)).collect()
}

/// Returns a client with a short timeout.
pub(crate) fn probe(node: &Node) -> Client {
    let client = Client::with_timeout(&node.launch.url(), None, PROBE_TIMEOUT);
    client.expect("a valid URL").with_retries(Retries::KeyedWrites)
}

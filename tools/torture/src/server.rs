//! Manages a running `kvstore serve` process together with a client for it.

use std::net::Ipv4Addr;
use std::process::ExitStatus;
use std::time::Duration;

use kvstore_client::{Client, Retries};
use kvstore_testkit::{ChildProcess, LaunchConfig};
use tokio::net::TcpStream;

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
        let mut process = launch.start()?;
        let is_listening =
            || async { TcpStream::connect((Ipv4Addr::LOCALHOST, launch.port())).await.is_ok() };
        let startup_time = process.wait_ready(is_listening).await?;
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

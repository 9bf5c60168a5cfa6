//! Simulates one machine of a cluster. It has a server, a disk that can lose power, and a proxy
//! through which the other nodes reach it. Clients bypass the proxy, so replacing the proxy changes
//! the node's address only for its peers.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, Retries};
use kvstore_testkit::{LaunchConfig, Proxy, Signal};

use super::files::NodeDataDir;
use crate::mount::LoopDisk;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::shim::Shim;
use crate::workload::request;

/// The disk size for a node's data and log. The disk image is sparse, so it uses only the space
/// that is written.
const DISK_MIB: u64 = 1_024;
pub(super) const MEMORY_MIB: u64 = 64;

/// The timeout for requests that probe a node, which may be paused.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ClusterNode {
    pub(super) name: String,
    pub(super) launch: LaunchConfig,
    /// `None` while the node is down.
    pub(super) server: Option<ServerUnderTest>,
    pub(super) client: Client,
    /// A client with a short timeout.
    pub(super) probe: Client,
    pub(super) redis: redis::Client,
    pub(super) proxy: Arc<Proxy>,
    /// The source address of the node's outgoing connections.
    pub(super) source: IpAddr,
    pub(super) syncs: SyncControl,
    pub(super) clock: ClockControl,
    pub(super) files: NodeDataDir,
    /// The directory for a saved copy of the node's files.
    pub(super) saved_copy: NodeDataDir,
    pub(super) disk: LoopDisk,
}

/// The shim's trigger file, which controls whether the node's log syncs are delayed, stalled or
/// failed.
#[derive(Debug, Clone)]
pub(super) struct SyncControl(PathBuf);

/// The file from which the shim reads the offset of the node's system clock.
#[derive(Debug, Clone)]
pub(super) struct ClockControl(PathBuf);

impl ClusterNode {
    /// Creates a node without starting it. `variable` is added to the server's environment, for
    /// example to set the election timeout. The inner error explains why the test cannot run on
    /// this machine.
    pub(super) fn new(
        setup: &TortureSetup,
        shim: &Shim,
        number: u8,
        variable: (&'static str, &str),
    ) -> anyhow::Result<Result<Self, String>> {
        let name = format!("node-{number}");
        let disk = match LoopDisk::mounted(&setup.scratch, &name, DISK_MIB)? {
            Ok(disk) => disk,
            Err(reason) => return Ok(Err(reason)),
        };
        let (mut launch, trigger) = shim.launch(setup, &name)?;
        let source = IpAddr::from(Ipv4Addr::new(127, 0, 1, number));
        launch.data_dir = disk.path.join("data");
        let clock = ClockControl(trigger.with_extension("clock"));
        let redis = format!("127.0.0.1:{}", kvstore_testkit::free_port()?);
        launch.environment.extend([
            ("KVSTORE_REDIS_LISTEN", redis.clone().into()),
            ("TORTURE_CLOCK", clock.0.clone().into()),
            ("TORTURE_SOURCE", source.to_string().into()),
            ("KVSTORE_MEMORY_MB", MEMORY_MIB.to_string().into()),
            ("KVSTORE_FREE_SPACE_FLOOR_MB", "16".into()),
            // Delete each log file as soon as its entries are in SST files, so that a lagging node
            // needs a Raft snapshot after only a few writes.
            ("KVSTORE_CHANGES_KEPT_MB", "0".into()),
            ("KVSTORE_CHANGES_KEPT_HOURS", "0".into()),
        ]);
        launch.environment.insert(variable.0, variable.1.into());
        Ok(Ok(Self {
            server: None,
            redis: redis::Client::open(format!("redis://{redis}"))?,
            client: Client::new(&launch.url(), None)?.with_retries(Retries::KeyedWrites),
            probe: Client::with_timeout(&launch.url(), None, PROBE_TIMEOUT)?
                .with_retries(Retries::KeyedWrites),
            proxy: Arc::new(Proxy::start(launch.port())?),
            source,
            syncs: SyncControl(trigger),
            clock,
            files: NodeDataDir(launch.data_dir.clone()),
            saved_copy: NodeDataDir(setup.scratch.join(format!("{name}.image"))),
            name,
            launch,
            disk,
        }))
    }

    /// Returns the URL at which the other nodes reach this node.
    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.proxy.port())
    }

    pub(super) fn move_to_new_address(&mut self) -> anyhow::Result<()> {
        self.proxy.refuse();
        self.proxy = Arc::new(Proxy::start(self.launch.port())?);
        Ok(())
    }

    /// Starts the server with `nodes` as `REPLICA_NODES`, and waits until it is listening.
    pub(super) async fn start(&mut self, nodes: &[String]) -> anyhow::Result<()> {
        self.launch.set_members(nodes);
        self.server = Some(
            ServerUnderTest::start(&self.launch)
                .await
                .with_context(|| format!("starting {}", self.name))?,
        );
        Ok(())
    }

    /// Sends a signal. Errors are ignored because a node that lost its disk may already have
    /// exited.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(server) = &self.server {
            server.process.signal(signal).ok();
        }
    }

    /// Sends SIGKILL if the server is running.
    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        match self.server.take() {
            Some(server) => server.kill().await,
            None => Ok(()),
        }
    }

    /// Sends SIGTERM and checks that the server exits cleanly.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        let status = self
            .server
            .take()
            .context("the node is not running")?
            .stop()
            .await
            .with_context(|| self.name.clone())?;
        anyhow::ensure!(status.success(), "{} exited with {status} after SIGTERM", self.name);
        Ok(())
    }

    /// Kills the server and deletes its data.
    pub(super) async fn wipe(&mut self) -> anyhow::Result<()> {
        self.kill().await?;
        self.files.remove()
    }

    pub(super) fn check_running(&mut self) -> anyhow::Result<()> {
        self.server
            .as_mut()
            .context("the node was not started")?
            .process
            .check_running()
            .with_context(|| self.name.clone())
    }

    /// Checks that the node serves a linearizable read, which implies that it has applied all
    /// previously acknowledged writes.
    pub(super) async fn check_serving(&self) -> anyhow::Result<()> {
        request::get(&self.probe, "probe").await.map(drop).with_context(|| self.name.clone())
    }

    /// Returns whether any of the node's processes has logged `text`.
    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.times_logged(text) > 0
    }

    pub(super) fn times_logged(&self, text: &str) -> usize {
        std::fs::read_to_string(&self.launch.log).map_or(0, |log| log.matches(text).count())
    }

    /// Returns the peak resident memory of the running process, excluding mapped files such as the
    /// executable.
    pub(super) fn memory_peak_bytes(&self) -> Option<u64> {
        Some(kvstore_testkit::peak_memory_kib(self.server.as_ref()?.process.pid())? << 10)
    }
}

impl SyncControl {
    pub(super) fn delay(&self, per_sync: Duration) -> std::io::Result<()> {
        std::fs::write(&self.0, format!("slow {}", per_sync.as_millis()))
    }

    pub(super) fn stall(&self) -> std::io::Result<()> {
        std::fs::write(&self.0, "stall")
    }

    pub(super) fn fail(&self) -> std::io::Result<()> {
        std::fs::write(&self.0, "sync EIO")
    }

    /// Restores normal syncs. Errors are ignored because an overlapping fault may already have
    /// removed the file.
    pub(super) fn heal(&self) {
        std::fs::remove_file(&self.0).ok();
    }
}

impl ClockControl {
    pub(super) fn shift(&self, seconds: i64) -> std::io::Result<()> {
        std::fs::write(&self.0, seconds.to_string())
    }
}

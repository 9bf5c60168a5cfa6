//! `ClusterNode`: one machine of a cluster: a server, a disk that can lose its power, and a proxy
//! through which the other nodes reach it. Clients bypass the proxy, so a new proxy is a new
//! address for the nodes alone.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, Retries};
use kvstore_testkit::{Launch, Proxy, Signal};

use super::files::NodeDataDir;
use crate::mount::LoopDisk;
use crate::server::Server;
use crate::setup::Setup;
use crate::shim::Shim;
use crate::workload::request;

/// Room for the data and the log of a node. An image takes what is written to it.
const DISK_MIB: u64 = 1_024;
pub(super) const MEMORY_MIB: u64 = 64;

/// The time-out of the requests that look at a node, which may be paused.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ClusterNode {
    pub(super) name: String,
    pub(super) launch: Launch,
    /// `None` while the node is down.
    pub(super) server: Option<Server>,
    pub(super) client: Client,
    /// A client that gives up early.
    pub(super) probe: Client,
    pub(super) proxy: Arc<Proxy>,
    /// The address that its own connections come from.
    pub(super) source: IpAddr,
    pub(super) syncs: SyncControl,
    pub(super) clock: ClockControl,
    pub(super) files: NodeDataDir,
    /// A place for an image of its files.
    pub(super) image: NodeDataDir,
    /// The output of the last start, and that of all before it.
    log: PathBuf,
    earlier_log: PathBuf,
    pub(super) disk: LoopDisk,
}

/// The trigger file of the shim, which decides what becomes of the syncs of a node's log.
#[derive(Debug, Clone)]
pub(super) struct SyncControl(PathBuf);

/// The file from which the shim reads the error of a node's system clock.
#[derive(Debug, Clone)]
pub(super) struct ClockControl(PathBuf);

impl ClusterNode {
    /// A node that does not run yet, with one additional environment variable. The inner error is the reason why this machine can't have one.
    pub(super) fn new(
        setup: &Setup,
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
        launch.environment.extend([
            ("TORTURE_CLOCK", clock.0.clone().into()),
            ("TORTURE_SOURCE", source.to_string().into()),
            ("KVSTORE_MEMORY_MB", MEMORY_MIB.to_string().into()),
            ("KVSTORE_FREE_SPACE_FLOOR_MB", "16".into()),
            // A file of the log goes as soon as its entries are in tables, so that little has to be written to leave a node behind.
            ("KVSTORE_CHANGES_KEPT_MB", "0".into()),
            ("KVSTORE_CHANGES_KEPT_HOURS", "0".into()),
        ]);
        launch.environment.insert(variable.0, variable.1.into());
        Ok(Ok(Self {
            server: None,
            client: Client::new(&launch.url(), None)?.with_retries(Retries::KeyedWrites),
            probe: Client::with_timeout(&launch.url(), None, PROBE_TIMEOUT)?
                .with_retries(Retries::KeyedWrites),
            proxy: Arc::new(Proxy::start(launch.port())?),
            source,
            syncs: SyncControl(trigger),
            clock,
            files: NodeDataDir(launch.data_dir.clone()),
            image: NodeDataDir(setup.scratch.join(format!("{name}.image"))),
            log: setup.scratch.join(format!("{name}.log")),
            earlier_log: setup.scratch.join(format!("{name}.earlier.log")),
            name,
            launch,
            disk,
        }))
    }

    /// Where the other nodes reach it.
    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.proxy.port())
    }

    pub(super) fn move_to_new_address(&mut self) -> anyhow::Result<()> {
        self.proxy.refuse();
        self.proxy = Arc::new(Proxy::start(self.launch.port())?);
        Ok(())
    }

    /// Starts the server with this `REPLICA_NODES`, and waits until it listens.
    pub(super) async fn start(&mut self, nodes: &str) -> anyhow::Result<()> {
        if let Ok(log) = std::fs::read(&self.log) {
            std::fs::File::options()
                .create(true)
                .append(true)
                .open(&self.earlier_log)?
                .write_all(&log)?;
        }
        self.launch.environment.insert("REPLICA_NODES", nodes.into());
        self.server = Some(
            Server::start(&self.launch).await.with_context(|| format!("starting {}", self.name))?,
        );
        Ok(())
    }

    /// Sends a signal. A node that lost its disk may have ended by itself.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(server) = &self.server {
            server.process.signal(signal).ok();
        }
    }

    /// SIGKILL, if it runs.
    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        match self.server.take() {
            Some(server) => server.kill().await,
            None => Ok(()),
        }
    }

    /// SIGTERM, which must be an orderly end.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        let status = self
            .server
            .take()
            .context("the node does not run")?
            .stop()
            .await
            .with_context(|| self.name.clone())?;
        anyhow::ensure!(status.success(), "{} ended with {status} on SIGTERM", self.name);
        Ok(())
    }

    /// Kills it, and deletes its data.
    pub(super) async fn wipe(&mut self) -> anyhow::Result<()> {
        self.kill().await?;
        self.files.remove()
    }

    pub(super) fn check_running(&mut self) -> anyhow::Result<()> {
        self.server
            .as_mut()
            .context("it was not started")?
            .process
            .check_running()
            .with_context(|| self.name.clone())
    }

    /// Fails unless it answers a linearizable read. It has then applied all that was acknowledged before.
    pub(super) async fn check_serving(&self) -> anyhow::Result<()> {
        request::get(&self.probe, "probe").await.map(drop).with_context(|| self.name.clone())
    }

    /// Whether a line of its output, of any start, has this text.
    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.times_logged(text) > 0
    }

    pub(super) fn times_logged(&self, text: &str) -> usize {
        [&self.earlier_log, &self.log]
            .into_iter()
            .flat_map(std::fs::read_to_string)
            .map(|log| log.matches(text).count())
            .sum()
    }

    /// The peak of the resident memory of the running process, without mapped files such as its code.
    pub(super) fn memory_peak_bytes(&self) -> Option<u64> {
        let status = std::fs::read_to_string(format!(
            "/proc/{}/status",
            self.server.as_ref()?.process.pid()
        ))
        .ok()?;
        let kib = |name: &str| {
            status.lines().find_map(|line| {
                line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok()
            })
        };
        Some(kib("VmHWM:")?.saturating_sub(kib("RssFile:")?) << 10)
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

    /// Another fault may have done so before.
    pub(super) fn heal(&self) {
        std::fs::remove_file(&self.0).ok();
    }
}

impl ClockControl {
    pub(super) fn shift(&self, seconds: i64) -> std::io::Result<()> {
        std::fs::write(&self.0, seconds.to_string())
    }
}

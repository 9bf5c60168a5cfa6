//! Disk full (ENOSPC), while nothing is written. Below the free-space floor puts are rejected with 507, while deletes are accepted; puts
//! succeed again once space is freed. On a disk without a free block a server still starts and serves reads, with a large store and with
//! one of a single key; it accepts puts after a restart with free space. `disk_pressure` fills a disk under load.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::{Client, ClientError, WriteOutcome};
use kvstore_testkit::Launch;
use tokio::time::Instant;

use crate::filler::{DiskFiller, FreeSpace};
use crate::mount::LoopDisk;
use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{TestReport, not_run};
use crate::value;
use crate::workload::request;

const DISK_MIB: u64 = 320;
const THRESHOLD_MIB: &str = "96";
const VALUE_BYTES: usize = 1 << 20;

/// The size of a file that is on the disk from the start. Deleting it frees enough space, whatever the store itself has freed.
const BALLAST_BYTES: usize = 64 << 20;

/// The number of puts after which the free-space floor must have been reached.
const PUTS_MAX: u64 = 2 * DISK_MIB;

/// The time within which the server must notice that space was freed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(setup: &Setup) -> anyhow::Result<TestReport> {
    let disk = match LoopDisk::mounted(&setup.scratch, "full", DISK_MIB)? {
        Ok(disk) => disk,
        Err(reason) => return not_run(reason),
    };
    let mut launch = setup.launch("full")?;
    launch.environment.insert("KVSTORE_FREE_SPACE_FLOOR_MB", THRESHOLD_MIB.into());
    launch.data_dir = disk.path.join("data");
    let mut test = FullDiskTest {
        launch,
        filler: DiskFiller::new(&disk.path)?,
        stored: 0,
        violations: Vec::new(),
    };
    test.check_small_store(setup.launch("full-small")?, &disk).await?;
    let ballast = disk.path.join("ballast");
    std::fs::write(&ballast, vec![0xa5; BALLAST_BYTES])?;
    let server = Server::start(&test.launch).await?;
    test.fill_to_threshold(&server.client).await?;
    test.check_delete(&server.client, 0).await;
    std::fs::remove_file(&ballast)?;
    test.check_writes_resume(&server.client, "once there is room above the floor").await;
    let server = test.restart_on_full_disk(server).await?;
    test.check_all_values(&server.client, "after a restart on a full disk").await?;
    test.check_put_rejected(&server.client).await;
    server.kill().await?;
    let server = Server::start(&test.launch).await.context("on a full disk, after a kill")?;
    test.check_all_values(&server.client, "after a kill on a full disk").await?;
    test.filler.release().await?;
    server.stop().await?;
    let server = Server::start(&test.launch).await.context("with room again")?;
    test.check_all_values(&server.client, "with room again").await?;
    test.check_writes_resume(&server.client, "after a restart with room").await;
    test.check_delete(&server.client, 1).await;
    server.kill().await?;
    let summary = format!(
        "{} values of 1 MiB to the floor of {THRESHOLD_MIB} MiB, then 507; deletes taken; 2 restarts without a free byte, and 2 of a store with one key",
        test.stored
    );
    Ok(TestReport::new(test.violations, summary))
}

struct FullDiskTest {
    launch: Launch,
    filler: DiskFiller,
    stored: u64,
    violations: Vec<String>,
}

/// The first of the stored values that is never deleted.
const FIRST_UNDELETED: u64 = 2;

impl FullDiskTest {
    /// Starts a store with one key twice on a disk without a free byte: what it keeps for a start may be less than a large one keeps.
    async fn check_small_store(
        &mut self,
        mut launch: Launch,
        disk: &LoopDisk,
    ) -> anyhow::Result<()> {
        launch.environment.insert("KVSTORE_FREE_SPACE_FLOOR_MB", THRESHOLD_MIB.into());
        launch.data_dir = disk.path.join("small");
        let value = Bytes::from_static(b"the only one");
        let server = Server::start(&launch).await?;
        request::put(&server.client, &key(0), value.clone()).await?;
        server.stop().await?;
        self.filler.fill(FreeSpace::Bytes(0)).await?;
        for start in ["the first start", "the second start"] {
            match Server::start(&launch).await {
                Ok(server) => {
                    if request::get(&server.client, &key(0)).await?.as_ref() != Some(&value) {
                        self.violations.push(format!(
                            "{start} of a store with one key on a full disk lost the key"
                        ));
                    }
                    server.kill().await?;
                }
                Err(error) => self
                    .violations
                    .push(format!("{start} of a store with one key on a full disk: {error:#}")),
            }
        }
        self.filler.release().await?;
        Ok(std::fs::remove_dir_all(&launch.data_dir)?)
    }

    async fn fill_to_threshold(&mut self, client: &Client) -> anyhow::Result<()> {
        for n in 0..PUTS_MAX {
            match request::put(client, &key(n), large_value(n)).await {
                Ok(()) => self.stored += 1,
                Err(error) => {
                    self.expect_507("a put below the floor", &error);
                    anyhow::ensure!(
                        self.stored > FIRST_UNDELETED,
                        "the disk was full after {} values",
                        self.stored
                    );
                    return Ok(());
                }
            }
        }
        anyhow::bail!("{PUTS_MAX} MiB were taken on a disk of {DISK_MIB} MiB");
    }

    /// Stops the server, fills the disk completely, and starts the server again.
    async fn restart_on_full_disk(&mut self, server: Server) -> anyhow::Result<Server> {
        self.filler.fill(FreeSpace::Bytes(0)).await?;
        let status = server.stop().await?;
        if !status.success() {
            self.violations
                .push(format!("on a full disk the server ended with {status} on SIGTERM"));
        }
        // Also the space that the server freed while it stopped.
        self.filler.fill(FreeSpace::Bytes(0)).await?;
        Server::start(&self.launch).await.context("on a disk without a free byte")
    }

    async fn check_all_values(&mut self, client: &Client, when: &str) -> anyhow::Result<()> {
        for n in FIRST_UNDELETED..self.stored {
            if request::get(client, &key(n)).await?.as_ref() != Some(&large_value(n)) {
                self.violations
                    .push(format!("{when}, {} is not there or is not what was stored", key(n)));
            }
        }
        Ok(())
    }

    async fn check_put_rejected(&mut self, client: &Client) {
        match request::put(client, "full/refused", large_value(0)).await {
            Ok(()) => {
                self.violations.push("a put was taken on a disk without a free byte".to_owned())
            }
            Err(error) => self.expect_507("a put on a full disk", &error),
        }
    }

    async fn check_delete(&mut self, client: &Client, n: u64) {
        match request::delete(client, &key(n)).await {
            Ok(true) => match request::get(client, &key(n)).await {
                Ok(None) => {}
                Ok(Some(_)) => {
                    self.violations.push(format!("{} was deleted, and is there", key(n)))
                }
                Err(error) => self
                    .violations
                    .push(format!("{} was deleted, and a read says {error:#}", key(n))),
            },
            Ok(false) => self.violations.push(format!("{} was not there to delete", key(n))),
            Err(error) => {
                self.violations.push(format!("a delete below the floor was refused: {error}"))
            }
        }
    }

    async fn check_writes_resume(&mut self, client: &Client, when: &str) {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            match request::put(client, "full/again", large_value(1)).await {
                Ok(()) => return,
                Err(error) if Instant::now() > deadline => {
                    self.violations.push(format!(
                        "{when}, a put still fails after {RECOVERY_TIMEOUT:?}: {error}"
                    ));
                    return;
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn expect_507(&mut self, description: &str, error: &ClientError) {
        if error.status() != Some(507) || error.outcome() != WriteOutcome::NotApplied {
            self.violations.push(format!("{description} should be answered 507 with outcome not_applied, and was answered: {error:?}"));
        }
    }
}

fn key(n: u64) -> String {
    format!("full/{n:05}")
}

/// An incompressible value.
fn large_value(n: u64) -> Bytes {
    value::value(3 * n, 0, VALUE_BYTES)
}

//! Tests a full disk (ENOSPC) without concurrent load. The `disk_pressure` module covers a full
//! disk under load.
//!
//! Below the free-space threshold, puts are rejected with 507 while deletes are still accepted, and
//! puts succeed again once space is freed. On a disk with no free blocks, a server must still start
//! and serve reads, whether its store is large or has a single key. It must accept puts again after
//! a restart with free space.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::{Client, ClientError, WriteOutcome};
use kvstore_testkit::{LaunchConfig, Signal};
use tokio::time::Instant;

use crate::filler::{DiskFiller, FreeSpace};
use crate::mount::LoopDisk;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run};
use crate::value;
use crate::workload::request;

const DISK_MIB: u64 = 320;
const THRESHOLD_MIB: &str = "96";
const VALUE_BYTES: usize = 1 << 20;

/// The size of a file that takes up disk space before the test starts writing values. Deleting the
/// file raises the free space above the threshold, regardless of how much space the store itself
/// has freed.
const BALLAST_BYTES: usize = 64 << 20;

/// The number of puts within which the free-space threshold must be reached.
const PUTS_MAX: u64 = 2 * DISK_MIB;

/// How soon the server must notice that space was freed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(setup: &TortureSetup) -> anyhow::Result<TestReport> {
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
    let server = ServerUnderTest::start(&test.launch).await?;
    test.fill_to_threshold(&server.client).await?;
    test.check_delete(&server.client, 0).await;
    std::fs::remove_file(&ballast)?;
    test.check_writes_resume(&server.client, "after free space rose above the threshold").await;
    let server = test.restart_on_full_disk(server).await?;
    test.check_all_values(&server.client, "after a restart on a full disk").await?;
    test.check_put_rejected(&server.client).await;
    server.kill().await?;
    let server =
        ServerUnderTest::start(&test.launch).await.context("on a full disk, after a kill")?;
    test.check_all_values(&server.client, "after a kill on a full disk").await?;
    test.filler.release().await?;
    server.stop().await?;
    let server = ServerUnderTest::start(&test.launch).await.context("after space was freed")?;
    test.check_all_values(&server.client, "after space was freed").await?;
    test.check_writes_resume(&server.client, "after a restart with free space").await;
    test.check_delete(&server.client, 1).await;
    server.kill().await?;
    let summary = format!(
        "{} values of 1 MiB stored before reaching the threshold of {THRESHOLD_MIB} MiB, then \
         507; deletes accepted; 2 restarts on a completely full disk, and 2 more with a \
         single-key store",
        test.stored
    );
    Ok(TestReport::new(test.violations, summary).audited(&[test.launch]))
}

struct FullDiskTest {
    launch: LaunchConfig,
    filler: DiskFiller,
    stored: u64,
    violations: Vec<String>,
}

/// The index of the first stored value that the test never deletes.
const FIRST_UNDELETED: u64 = 2;

impl FullDiskTest {
    /// Starts a single-key store twice on a completely full disk. A small store is tested
    /// separately because it may reserve less space for startup than a large one.
    async fn check_small_store(
        &mut self,
        mut launch: LaunchConfig,
        disk: &LoopDisk,
    ) -> anyhow::Result<()> {
        launch.environment.insert("KVSTORE_FREE_SPACE_FLOOR_MB", THRESHOLD_MIB.into());
        launch.data_dir = disk.path.join("small");
        let value = Bytes::from_static(b"the only one");
        let server = ServerUnderTest::start(&launch).await?;
        request::put(&server.client, &key(0), value.clone()).await?;
        server.stop().await?;
        self.filler.fill(FreeSpace::Bytes(0)).await?;
        for start in ["the first startup", "the second startup"] {
            match ServerUnderTest::start(&launch).await {
                Ok(server) => {
                    if request::get(&server.client, &key(0)).await?.as_ref() != Some(&value) {
                        self.violations.push(format!(
                            "{start} of a single-key store on a full disk lost the key"
                        ));
                    }
                    server.kill().await?;
                }
                Err(error) => self.violations.push(format!(
                    "{start} of a single-key store on a full disk failed: {error:#}"
                )),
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
                    self.expect_507("a put below the free-space threshold", &error);
                    anyhow::ensure!(
                        self.stored > FIRST_UNDELETED,
                        "the disk was full after {} values",
                        self.stored
                    );
                    return Ok(());
                }
            }
        }
        anyhow::bail!("{PUTS_MAX} MiB were accepted on a disk of {DISK_MIB} MiB");
    }

    /// Fills the disk completely, stops the server, and starts it again on the full disk.
    async fn restart_on_full_disk(
        &mut self,
        server: ServerUnderTest,
    ) -> anyhow::Result<ServerUnderTest> {
        // A compaction that is due releases the reserve, and the filler must not take that space.
        server.process.signal(Signal::STOP)?;
        self.filler.fill(FreeSpace::Bytes(0)).await?;
        server.process.signal(Signal::CONT)?;

        let status = server.stop().await?;
        if !status.success() {
            self.violations
                .push(format!("the server exited with {status} after SIGTERM on a full disk"));
        }
        // Also fill the space that the server freed during shutdown, unless it includes the reserve.
        if self.launch.data_dir.join("RESERVE").exists() {
            self.filler.fill(FreeSpace::Bytes(0)).await?;
        }
        ServerUnderTest::start(&self.launch).await.context("on a completely full disk")
    }

    async fn check_all_values(&mut self, client: &Client, when: &str) -> anyhow::Result<()> {
        for n in FIRST_UNDELETED..self.stored {
            if request::get(client, &key(n)).await?.as_ref() != Some(&large_value(n)) {
                self.violations.push(format!(
                    "{when}, {} is missing or differs from the stored value",
                    key(n)
                ));
            }
        }
        Ok(())
    }

    async fn check_put_rejected(&mut self, client: &Client) {
        match request::put(client, "full/refused", large_value(0)).await {
            Ok(()) => {
                self.violations.push("a put was accepted on a completely full disk".to_owned())
            }
            Err(error) => self.expect_507("a put on a full disk", &error),
        }
    }

    async fn check_delete(&mut self, client: &Client, n: u64) {
        match request::delete(client, &key(n)).await {
            Ok(true) => match request::get(client, &key(n)).await {
                Ok(None) => {}
                Ok(Some(_)) => {
                    self.violations.push(format!("{} still exists after it was deleted", key(n)))
                }
                Err(error) => self
                    .violations
                    .push(format!("{} was deleted, but reading it failed: {error:#}", key(n))),
            },
            Ok(false) => self.violations.push(format!("{} was not found by the delete", key(n))),
            Err(error) => self
                .violations
                .push(format!("a delete below the free-space threshold was rejected: {error}")),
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
            self.violations.push(format!(
                "{description} should return 507 with outcome not_applied, but returned {error:?}"
            ));
        }
    }
}

fn key(n: u64) -> String {
    format!("full/{n:05}")
}

/// Returns an incompressible value.
fn large_value(n: u64) -> Bytes {
    value::value(3 * n, 0, VALUE_BYTES)
}

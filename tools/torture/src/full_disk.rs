//! Disk full (ENOSPC), while nothing is written. Below the free-space floor puts are rejected with 507, while deletes are accepted; puts
//! succeed again once space is freed. On a disk without a free block a server still starts and serves reads, with a large store and with
//! one of a single key; it accepts puts after a restart with free space. `disk_pressure` fills a disk under load.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::{Client, ClientError, WriteOutcome};
use kvstore_testkit::Launch;
use tokio::time::Instant;

use crate::filler::{Filler, Left};
use crate::mount::Disk;
use crate::server::Server;
use crate::setup::Setup;
use crate::summary::{Report, not_run};
use crate::value;
use crate::workload::request;

const DISK_MIB: u64 = 320;
const FLOOR_MIB: &str = "96";
const VALUE: usize = 1 << 20;

/// The size of a file that is on the disk from the start. Deleting it frees enough space, whatever the store itself has freed.
const BALLAST: usize = 64 << 20;

/// The number of puts after which the free-space floor must have been reached.
const PUTS_MAX: u64 = 2 * DISK_MIB;

/// The time within which the server must notice that space was freed.
const NOTICE_MAX: Duration = Duration::from_secs(20);

const POLL: Duration = Duration::from_millis(50);

pub(crate) async fn run(setup: &Setup) -> anyhow::Result<Report> {
    let disk = match Disk::mounted(&setup.scratch, "full", DISK_MIB)? {
        Ok(disk) => disk,
        Err(why) => return not_run(why),
    };
    let mut launch = setup.launch("full")?;
    launch.environment.insert("KVSTORE_FREE_SPACE_FLOOR_MB", FLOOR_MIB.into());
    launch.data_dir = disk.path.join("data");
    let mut check =
        Check { launch, filler: Filler::on(&disk.path)?, stored: 0, faults: Vec::new() };
    check.small_store(setup.launch("full-small")?, &disk).await?;
    let ballast = disk.path.join("ballast");
    std::fs::write(&ballast, vec![0xa5; BALLAST])?;
    let server = Server::start(&check.launch).await?;
    check.fill_to_the_floor(&server.client).await?;
    check.delete(&server.client, 0).await;
    std::fs::remove_file(&ballast)?;
    check.writes_again(&server.client, "once there is room above the floor").await;
    let server = check.restart_without_a_free_byte(server).await?;
    check.all_there(&server.client, "after a restart on a full disk").await?;
    check.refused(&server.client).await;
    server.kill().await?;
    let server = Server::start(&check.launch).await.context("on a full disk, after a kill")?;
    check.all_there(&server.client, "after a kill on a full disk").await?;
    check.filler.give_back().await?;
    server.stop().await?;
    let server = Server::start(&check.launch).await.context("with room again")?;
    check.all_there(&server.client, "with room again").await?;
    check.writes_again(&server.client, "after a restart with room").await;
    check.delete(&server.client, 1).await;
    server.kill().await?;
    let counted = format!(
        "{} values of 1 MiB to the floor of {FLOOR_MIB} MiB, then 507; deletes taken; 2 restarts without a free byte, and 2 of a store with one key",
        check.stored
    );
    Ok(Report::of(check.faults, counted))
}

struct Check {
    launch: Launch,
    filler: Filler,
    stored: u64,
    faults: Vec<String>,
}

/// The first of the stored values that is never deleted.
const KEPT: u64 = 2;

impl Check {
    /// Starts a store with one key twice on a disk without a free byte: what it keeps for a start may be less than a large one keeps.
    async fn small_store(&mut self, mut launch: Launch, disk: &Disk) -> anyhow::Result<()> {
        launch.environment.insert("KVSTORE_FREE_SPACE_FLOOR_MB", FLOOR_MIB.into());
        launch.data_dir = disk.path.join("small");
        let value = Bytes::from_static(b"the only one");
        let server = Server::start(&launch).await?;
        request::put(&server.client, &key(0), value.clone()).await?;
        server.stop().await?;
        self.filler.take(Left::Bytes(0)).await?;
        for start in ["the first start", "the second start"] {
            match Server::start(&launch).await {
                Ok(server) => {
                    if request::get(&server.client, &key(0)).await?.as_ref() != Some(&value) {
                        self.faults.push(format!(
                            "{start} of a store with one key on a full disk lost the key"
                        ));
                    }
                    server.kill().await?;
                }
                Err(error) => self
                    .faults
                    .push(format!("{start} of a store with one key on a full disk: {error:#}")),
            }
        }
        self.filler.give_back().await?;
        Ok(std::fs::remove_dir_all(&launch.data_dir)?)
    }

    async fn fill_to_the_floor(&mut self, client: &Client) -> anyhow::Result<()> {
        for n in 0..PUTS_MAX {
            match request::put(client, &key(n), big(n)).await {
                Ok(()) => self.stored += 1,
                Err(error) => {
                    self.expect_507("a put below the floor", &error);
                    anyhow::ensure!(
                        self.stored > KEPT,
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
    async fn restart_without_a_free_byte(&mut self, server: Server) -> anyhow::Result<Server> {
        self.filler.take(Left::Bytes(0)).await?;
        let status = server.stop().await?;
        if !status.success() {
            self.faults.push(format!("on a full disk the server ended with {status} on SIGTERM"));
        }
        // Also the space that the server freed while it stopped.
        self.filler.take(Left::Bytes(0)).await?;
        Server::start(&self.launch).await.context("on a disk without a free byte")
    }

    async fn all_there(&mut self, client: &Client, when: &str) -> anyhow::Result<()> {
        for n in KEPT..self.stored {
            if request::get(client, &key(n)).await?.as_ref() != Some(&big(n)) {
                self.faults
                    .push(format!("{when}, {} is not there or is not what was stored", key(n)));
            }
        }
        Ok(())
    }

    async fn refused(&mut self, client: &Client) {
        match request::put(client, "full/refused", big(0)).await {
            Ok(()) => self.faults.push("a put was taken on a disk without a free byte".to_owned()),
            Err(error) => self.expect_507("a put on a full disk", &error),
        }
    }

    async fn delete(&mut self, client: &Client, n: u64) {
        match request::delete(client, &key(n)).await {
            Ok(true) => match request::get(client, &key(n)).await {
                Ok(None) => {}
                Ok(Some(_)) => self.faults.push(format!("{} was deleted, and is there", key(n))),
                Err(error) => {
                    self.faults.push(format!("{} was deleted, and a read says {error:#}", key(n)))
                }
            },
            Ok(false) => self.faults.push(format!("{} was not there to delete", key(n))),
            Err(error) => {
                self.faults.push(format!("a delete below the floor was refused: {error}"))
            }
        }
    }

    async fn writes_again(&mut self, client: &Client, when: &str) {
        let deadline = Instant::now() + NOTICE_MAX;
        loop {
            match request::put(client, "full/again", big(1)).await {
                Ok(()) => return,
                Err(error) if Instant::now() > deadline => {
                    self.faults
                        .push(format!("{when}, a put still fails after {NOTICE_MAX:?}: {error}"));
                    return;
                }
                Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    fn expect_507(&mut self, what: &str, error: &ClientError) {
        if error.status() != Some(507) || error.outcome() != WriteOutcome::NotApplied {
            self.faults.push(format!("{what} should be answered 507 with outcome not_applied, and was answered: {error:?}"));
        }
    }
}

fn key(n: u64) -> String {
    format!("full/{n:05}")
}

/// An incompressible value.
fn big(n: u64) -> Bytes {
    value::value(3 * n, 0, VALUE)
}

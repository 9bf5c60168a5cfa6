//! Fills a disk with values of mixed sizes, deletes a random half, and fills it again, repeatedly.
//!
//! Only the server frees space here, and it runs with default settings. It must accept every delete,
//! and then accept new data in place of the deleted data. In every second round, it is killed while
//! it reclaims that space. No acknowledged put or delete may be lost.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use kvstore_client::{Client, WriteOutcome};
use kvstore_testkit::LaunchConfig;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, RngExt as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::mount::LoopDisk;
use crate::random;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run};
use crate::workload::request;

const DISK_MIB: u64 = 768;
const WRITERS: usize = 8;
const VALUE_BYTES_MAX: usize = 8 << 20;
/// Value sizes for each way in which the server stores a value, with their relative frequencies.
const SIZES: [(usize, u32); 5] =
    [(1_000, 30), (50_000, 40), (256 << 10, 20), (1 << 20, 9), (VALUE_BYTES_MAX, 1)];
/// How soon the server must have accepted half as much data as was deleted.
const REFILL_TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const KILL_DELAY_MS_MAX: u64 = 2_000;

pub(crate) async fn run(setup: &TortureSetup, rounds: u32) -> anyhow::Result<TestReport> {
    let disk = match LoopDisk::mounted(&setup.scratch, "refill", DISK_MIB)? {
        Ok(disk) => disk,
        Err(reason) => return not_run(reason),
    };
    let mut launch = setup.launch("refill")?;
    launch.data_dir = disk.path.join("data");
    let (mut rng, mut noise) = (random::rng(), vec![0; 2 * VALUE_BYTES_MAX]);
    rng.fill_bytes(&mut noise);
    let mut test = RefillTest { rng, noise: noise.into(), keys: BTreeMap::new(), written: 0 };
    let violation = test.run(&launch, rounds).await.err().map(|error| format!("{error:#}"));
    let summary = format!(
        "{} MiB written to a disk of {DISK_MIB} MiB in {rounds} rounds, {} of them with a kill",
        test.written >> 20,
        rounds / 2
    );
    Ok(TestReport::new(violation.into_iter().collect(), summary).audited(&[launch]))
}

enum Expected {
    Present(Bytes),
    Absent,
    /// The put had no response when the server was killed.
    Either(Bytes),
}

struct RefillTest {
    rng: SmallRng,
    /// Every value is a slice of these incompressible bytes.
    noise: Bytes,
    keys: BTreeMap<String, Expected>,
    /// The total size of the acknowledged puts.
    written: usize,
}

impl RefillTest {
    async fn run(&mut self, launch: &LaunchConfig, rounds: u32) -> anyhow::Result<()> {
        let mut server = ServerUnderTest::start(launch).await?;
        self.fill(&server.client, 0).await?;
        ensure!(self.written as u64 >> 20 > DISK_MIB / 4, "the disk was full much too early");
        for round in 1..=rounds {
            let target = self.written + self.delete_half(&server.client).await? / 2;
            if round % 2 == 0 {
                let delay = Duration::from_millis(self.rng.random_range(0..KILL_DELAY_MS_MAX));
                timeout(delay, self.fill(&server.client, usize::MAX)).await.unwrap_or(Ok(()))?;
                server.kill().await?;
                server = ServerUnderTest::start(launch).await?;
            }
            timeout(REFILL_TIMEOUT, self.fill(&server.client, target))
                .await
                .with_context(|| format!("the space deleted in round {round} did not return"))??;
            self.verify(&server.client).await.with_context(|| format!("after round {round}"))?;
        }
        // The audit that follows exports and imports every value twice, which is slow.
        for _ in 0..3 {
            self.delete_half(&server.client).await?;
        }
        server.kill().await
    }

    /// Writes until `written` has reached `target` and a put is rejected.
    async fn fill(&mut self, client: &Client, target: usize) -> anyhow::Result<()> {
        loop {
            let (mut puts, mut is_full) = (JoinSet::new(), false);
            for _ in 0..WRITERS {
                let ((key, value), client) = (self.plan_put()?, client.clone());
                puts.spawn(async move {
                    (request::put(&client, &key, value.clone()).await, key, value)
                });
            }
            while let Some((result, key, value)) = puts.join_next().await.transpose()? {
                if let Err(error) = result {
                    ensure!(error.outcome() == WriteOutcome::NotApplied, "a put failed: {error}");
                    is_full |= error.status() == Some(507);
                    self.keys.insert(key, Expected::Absent);
                } else {
                    self.written += value.len();
                    self.keys.insert(key, Expected::Present(value));
                }
            }
            if is_full && self.written >= target {
                return Ok(());
            } else if is_full {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn plan_put(&mut self) -> anyhow::Result<(String, Bytes)> {
        let (size, _) = SIZES.choose_weighted(&mut self.rng, |(_, weight)| *weight)?;
        let start = self.rng.random_range(0..VALUE_BYTES_MAX);
        let key = format!("refill/{:016x}", self.rng.next_u64());
        let value = self.noise.slice(start..start + size);
        self.keys.insert(key.clone(), Expected::Either(value.clone()));
        Ok((key, value))
    }

    /// Returns the total size of the deleted values.
    async fn delete_half(&mut self, client: &Client) -> anyhow::Result<usize> {
        let mut bytes = 0;
        for (key, expected) in &mut self.keys {
            if let Expected::Present(value) = expected
                && self.rng.random()
            {
                let existed = request::delete(client, key).await.context("a delete failed")?;
                ensure!(existed, "{key} was lost");
                bytes += value.len();
                *expected = Expected::Absent;
            }
        }
        Ok(bytes)
    }

    async fn verify(&mut self, client: &Client) -> anyhow::Result<()> {
        for (key, expected) in &mut self.keys {
            let found = request::get(client, key).await?;
            match (&*expected, &found) {
                (Expected::Present(value) | Expected::Either(value), Some(found)) => {
                    ensure!(value == found, "{key} has the wrong value");
                }
                (Expected::Present(_), None) => anyhow::bail!("{key} was lost"),
                (Expected::Absent, Some(_)) => {
                    anyhow::bail!("{key} exists although it was deleted or rejected");
                }
                (Expected::Absent | Expected::Either(_), None) => {}
            }
            if matches!(expected, Expected::Either(_)) {
                *expected = found.map_or(Expected::Absent, Expected::Present);
            }
        }
        Ok(())
    }
}

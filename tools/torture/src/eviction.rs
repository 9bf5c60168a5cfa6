//! Writes more to a cache than its disk holds, beside orders that must all be accepted and kept. Apart from
//! `--cache-prefix`, the server has default settings.
//!
//! 1. No write may fail while the cache turns over, although the server is killed several times.
//! 2. Another program then takes most of the space. Cache writes must fail, and orders must not.
//! 3. Cache writes must resume once that space is free again.

use std::{cell::Cell, ops::Range, time::Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use kvstore_client::Client;
use kvstore_testkit::{WAIT_TIMEOUT, eventually};

use crate::{
    filler::{DiskFiller, FreeSpace},
    mount::LoopDisk,
    server::ServerUnderTest,
    setup::TortureSetup,
    summary::{TestReport, not_run},
    value,
    workload::request,
};

const WRITERS: u64 = 4;
const KILLS: u64 = 3;
/// This is above the free-space threshold, but below the level of the disk alert.
const LEFT_BY_OTHER_PROGRAM: FreeSpace = FreeSpace::Bytes(320 << 20);

/// The sizes of one run, in MiB. Each entry of the cache has one MiB.
#[derive(Clone, Copy)]
pub(crate) struct EvictionPlan {
    pub(crate) disk: u64,
    pub(crate) written: u64,
    /// The least amount that must be readable after the writes.
    pub(crate) kept: u64,
}

pub(crate) async fn run(setup: &TortureSetup, plan: EvictionPlan) -> anyhow::Result<TestReport> {
    let name = format!("eviction-{}", plan.disk);
    let disk = match LoopDisk::mounted(&setup.scratch, &name, plan.disk)? {
        Ok(disk) => disk,
        Err(reason) => return not_run(reason),
    };
    let filler = DiskFiller::new(&disk.path)?;
    let mut launch = setup.launch(&name)?;
    launch.environment.insert("KVSTORE_CACHE_PREFIX", "cache/".into());
    launch.data_dir = disk.path.join("data");

    let workload = Workload { entry: value::value(0, 0, 1 << 20), orders: Cell::new(0) };
    let mut server = ServerUnderTest::start(&launch).await?;
    for round in 0..KILLS {
        let entries = plan.written * round / KILLS..plan.written * (round + 1) / KILLS;
        workload.write(&server.client, entries).await?;
        server.kill().await?;
        server = ServerUnderTest::start(&launch).await?;
    }

    let kept = workload.count_entries(&server.client, plan.written).await?;
    ensure!(kept >= plan.kept, "only {kept} MiB of the cache are readable");

    filler.fill(LEFT_BY_OTHER_PROGRAM).await?;
    workload.check_cache_fails_first(&server.client).await?;
    filler.release().await?;
    let put_again =
        async || request::put(&server.client, "cache/again", workload.entry.clone()).await;
    eventually("cache writes resume", async || Ok(put_again().await?)).await?;

    workload.check_orders(&server.client).await?;
    server.kill().await?;
    let summary = format!(
        "{} MiB cached on a disk of {} MiB with {KILLS} kills, of which {kept} MiB stayed; all {} \
         orders accepted and kept",
        plan.written,
        plan.disk,
        workload.orders.get()
    );
    Ok(TestReport::new(Vec::new(), summary).audited(&[launch]))
}

struct Workload {
    entry: Bytes,
    orders: Cell<u64>,
}

impl Workload {
    /// Writes the numbered entries, and an order after each one.
    async fn write(&self, client: &Client, entries: Range<u64>) -> anyhow::Result<()> {
        let writers = (0..WRITERS).map(|writer| {
            let entries = entries.clone().filter(move |number| number % WRITERS == writer);
            async move {
                for number in entries {
                    let stored = request::put(client, &entry_key(number), self.entry.clone()).await;
                    stored.context("a cache write failed")?;
                    self.order(client).await?;
                }
                anyhow::Ok(())
            }
        });
        try_join_all(writers).await.map(drop)
    }

    async fn order(&self, client: &Client) -> anyhow::Result<()> {
        let number = self.orders.replace(self.orders.get() + 1);
        let stored = request::put(client, &order_key(number), order_value(number)).await;
        stored.context("an order was rejected")
    }

    async fn count_entries(&self, client: &Client, written: u64) -> anyhow::Result<u64> {
        let mut count = 0;
        for number in 0..written {
            if let Some(entry) = request::get(client, &entry_key(number)).await? {
                ensure!(entry == self.entry, "{} has a wrong value", entry_key(number));
                count += 1;
            }
        }
        Ok(count)
    }

    async fn check_cache_fails_first(&self, client: &Client) -> anyhow::Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let stored = request::put(client, "cache/late", self.entry.clone()).await;
            self.order(client).await?;
            if stored.is_err_and(|error| error.status() == Some(507)) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "cache writes continue on a nearly full disk");
        }
    }

    async fn check_orders(&self, client: &Client) -> anyhow::Result<()> {
        for number in 0..self.orders.get() {
            let order = request::get(client, &order_key(number)).await?;
            ensure!(order == Some(order_value(number)), "{} was lost", order_key(number));
        }
        Ok(())
    }
}

fn entry_key(number: u64) -> String {
    format!("cache/{number}")
}

fn order_key(number: u64) -> String {
    format!("order/{number}")
}

fn order_value(number: u64) -> Bytes {
    value::value(3 * number, 0, 500)
}

//! Keeps refreshing the values of a cache that has filled its disk, on one node or on a cluster. About
//! half of these overwrites shrink their value. The servers run with default settings.
//!
//! 1. A worker with the `reserve` permission concurrently drains a queue, and retries each job once.
//!    None of its writes may be rejected.
//! 2. The cache then uses that token too, which drives the disk down to the level for workers.
//! 3. Another program takes all remaining space, and the cache's keys are deleted.
//!
//! Every disk must keep 32 MiB free in the first step. In the second, a majority must, because one
//! full node does not stop a cluster. After the third, writes must resume without a restart.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use kvstore_client::{Client, NewToken};
use kvstore_testkit::{Deployment, WAIT_TIMEOUT, eventually};
use rand::{Rng as _, RngExt as _};
use redis::{AsyncCommands as _, AsyncConnectionConfig, RedisResult, aio::MultiplexedConnection};

use crate::{
    filler::{DiskFiller, FreeSpace},
    mount::LoopDisk,
    random,
    setup::TortureSetup,
    summary::{TestReport, not_run},
};

const DISK_MIB: u64 = 704;
const FREE_MIB_MIN: u64 = 32;
const ROOT_TOKEN: &str = "the-root-token-of-the-full-cache-test";
const VALUE_BYTES: std::ops::Range<usize> = 1_800_000..2_200_000;
const WRITERS: usize = 6;
const REFRESHES_PER_ROUND: u32 = 25;
const JOBS_PER_ROUND: u32 = 50;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) async fn run(
    setup: &TortureSetup,
    nodes: usize,
    rounds: u32,
) -> anyhow::Result<TestReport> {
    let mut deployment = setup.deployment(&format!("full-cache-of-{nodes}"), nodes, 0)?;
    deployment.set("KVSTORE_TOKEN", ROOT_TOKEN);
    let disks = match LoopDisk::for_each_node(&setup.scratch, &mut deployment, DISK_MIB)? {
        Ok(disks) => disks,
        Err(reason) => return not_run(reason),
    };
    let (admin, all) = (Client::new(&deployment.node(0).url, Some(ROOT_TOKEN))?, deployment.all());
    let mut test = FullCacheTest {
        deployment,
        disks,
        rounds,
        noise: vec![0; VALUE_BYTES.end],
        keys: Cell::new(0),
    };
    random::rng().fill_bytes(&mut test.noise);
    test.deployment.start_nodes(&all)?;
    let result = test.run(&admin).await;
    test.deployment.kill_nodes(&all);
    Ok(result
        .map_or_else(|error| TestReport::Failed(vec![format!("{error:#}")]), TestReport::Passed)
        .audited(&test.deployment.launches()))
}

struct FullCacheTest {
    deployment: Deployment,
    disks: Vec<LoopDisk>,
    rounds: u32,
    noise: Vec<u8>,
    /// The number of keys that the cache has tried to create.
    keys: Cell<u32>,
}

impl FullCacheTest {
    async fn run(&self, admin: &Client) -> anyhow::Result<String> {
        let rights = ["read", "write", "reserve"].map(String::from).into();
        let token = NewToken { name: "worker".into(), rights, ..NewToken::default() };
        let token = eventually("a token", async || Ok(admin.create_token(&token).await?)).await?;
        let worker = token.token.context("the token has no secret")?;
        let mut root = self.connect(0, ROOT_TOKEN).await?;
        let jobs = self.rounds * JOBS_PER_ROUND;
        let _: u32 = root.rpush("queue", Vec::from_iter(0..jobs)).await?;

        if self.disks.len() > 1 {
            self.fill_leader(&worker).await?;
        }
        let (refreshed, least) = self
            .watch_space(0, async {
                self.fill(ROOT_TOKEN).await?;
                Ok(tokio::try_join!(self.refresh(ROOT_TOKEN), self.drain(&worker, jobs))?.0)
            })
            .await?;
        let (refreshed_with_reserve, least_with_reserve) = self
            .watch_space(self.disks.len() / 2, async {
                Ok(tokio::try_join!(self.refresh(&worker), self.fill(&worker))?.0)
            })
            .await?;
        ensure!(refreshed > 0 && refreshed_with_reserve > 0, "no refresh was accepted");
        let _: u32 = root.del(0).await.context("deleting from the full cache")?;
        self.delete_without_space().await?;
        Ok(format!(
            "at least {least} MiB stayed free through {refreshed} accepted refreshes and {jobs} \
             retried jobs, and {least_with_reserve} MiB through {refreshed_with_reserve} refreshes \
             with the reserve permission"
        ))
    }

    /// Connects to one of the nodes, so that consecutive clients use all of them.
    async fn connect(&self, client: usize, token: &str) -> anyhow::Result<MultiplexedConnection> {
        let address = &self.deployment.node(client % self.disks.len()).redis_address;
        let node = redis::Client::open(format!("redis://:{token}@{address}"))?;
        let config = AsyncConnectionConfig::new().set_response_timeout(Some(WAIT_TIMEOUT));
        eventually("a connection", async || {
            Ok(node.get_multiplexed_async_connection_with_config(&config).await?)
        })
        .await
    }

    /// Returns the result of `work`, and the least free space during it in MiB. Each sample leaves
    /// out the `ignored` fullest disks.
    async fn watch_space<T>(
        &self,
        ignored: usize,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, u64)> {
        let mut work = std::pin::pin!(work);
        let mut least = u64::MAX;
        loop {
            let mut free = Vec::new();
            for disk in &self.disks {
                let space = rustix::fs::statvfs(&disk.path)?;
                free.push((space.f_bavail * space.f_frsize) >> 20);
            }
            free.sort_unstable();
            least = free.into_iter().skip(ignored).fold(least, u64::min);
            ensure!(least >= FREE_MIB_MIN, "only {least} MiB was free");
            if let Ok(result) = tokio::time::timeout(SAMPLE_INTERVAL, &mut work).await {
                return Ok((result?, least));
            }
        }
    }

    /// Returns whether the disk had space for the value.
    async fn store(
        &self,
        connection: &mut MultiplexedConnection,
        key: u32,
    ) -> anyhow::Result<bool> {
        let value = self.noise.split_at(random::rng().random_range(VALUE_BYTES)).0;
        match retry_if_busy(async || connection.set(key, value).await).await? {
            Ok(()) => Ok(true),
            Err(error) if error.code() == Some("OOM") => Ok(false),
            Err(error) => Err(error).context("storing a value"),
        }
    }

    /// Adds keys until many in a row are rejected, because deleting the old log frees space at first.
    async fn fill(&self, token: &str) -> anyhow::Result<()> {
        let mut connection = self.connect(0, token).await?;
        let mut rejected = 0;
        while rejected < 30 {
            if self.store(&mut connection, self.keys.get()).await? {
                self.keys.update(|keys| keys + 1);
                rejected = 0;
            } else {
                rejected += 1;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        ensure!(self.keys.get() > 0, "the disk was full from the start");
        Ok(())
    }

    /// Overwrites random keys, and returns how many of those writes were accepted.
    async fn refresh(&self, token: &str) -> anyhow::Result<u32> {
        let writers = (0..WRITERS).map(async |writer| {
            let mut connection = self.connect(writer, token).await?;
            let mut accepted = 0;
            for _ in 0..self.rounds * REFRESHES_PER_ROUND {
                let key = random::rng().random_range(0..self.keys.get());
                accepted += u32::from(self.store(&mut connection, key).await?);
            }
            anyhow::Ok(accepted)
        });
        Ok(try_join_all(writers).await?.into_iter().sum())
    }

    /// Pops each job and pushes it back, and stores a result when it gets the job again.
    async fn drain(&self, token: &str, jobs: u32) -> anyhow::Result<()> {
        let mut nodes =
            try_join_all((0..self.disks.len()).map(|node| self.connect(node, token))).await?;
        let mut retried = BTreeSet::new();
        loop {
            nodes.rotate_left(1);
            let node = nodes.first_mut().context("no nodes")?;
            let job: Option<u32> = retry_if_busy(async || node.lpop("queue", None).await).await??;
            let Some(job) = job else {
                let done: u32 = node.llen("results").await?;
                ensure!(
                    done == jobs && retried.into_iter().eq(0..jobs),
                    "{done} of {jobs} jobs finished"
                );
                return Ok(());
            };
            let list = if retried.insert(job) { "queue" } else { "results" };
            let _: u32 = retry_if_busy(async || node.rpush(list, job).await)
                .await?
                .context("the worker lost a job")?;
        }
    }

    /// Checks that a worker can write if all nodes are low on space, but only the leader has too little.
    async fn fill_leader(&self, token: &str) -> anyhow::Result<()> {
        let fillers: Vec<_> =
            self.disks.iter().map(|disk| DiskFiller::new(&disk.path)).collect::<Result<_, _>>()?;
        try_join_all(fillers.iter().map(|filler| filler.fill(FreeSpace::Bytes(200 << 20)))).await?;
        let leader = fillers.get(self.deployment.leader()?.index).context("no such node")?;
        leader.fill(FreeSpace::Bytes(55 << 20)).await?;
        self.wait_for_write(token).await.context("the full leader kept its leadership")?;
        try_join_all(fillers.iter().map(DiskFiller::release)).await?;
        self.wait_for_write(ROOT_TOKEN).await
    }

    async fn wait_for_write(&self, token: &str) -> anyhow::Result<()> {
        eventually("a write", async || Ok(self.connect(0, token).await?.rpush("probe", 1).await?))
            .await
    }

    async fn delete_without_space(&self) -> anyhow::Result<()> {
        for disk in &self.disks {
            DiskFiller::new(&disk.path)?.fill(FreeSpace::Bytes(0)).await?;
        }
        eventually("the deletes", async || {
            let keys = Vec::from_iter(0..self.keys.get());
            Ok(self.connect(0, ROOT_TOKEN).await?.del::<_, u32>(keys).await?)
        })
        .await?;
        self.wait_for_write(ROOT_TOKEN).await.context("the deleted space did not return")
    }
}

/// Repeats a command that was not applied because the machine is overloaded.
async fn retry_if_busy<T>(
    mut send: impl AsyncFnMut() -> RedisResult<T>,
) -> anyhow::Result<RedisResult<T>> {
    eventually("a reply", async || match send().await {
        Err(error) if error.code() == Some("TRYAGAIN") => Err(error.into()),
        result => Ok(result),
    })
    .await
}

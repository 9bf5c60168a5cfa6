//! Tests that pipelines of reads, writes, scripts and `MULTI` blocks stay linearizable while the
//! server is killed and its disk fills up. Reads must keep succeeding on the full disk.

mod clients;
mod counters;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_testkit::{LaunchConfig, eventually};
use tokio::task::JoinSet;

use self::clients::PipelineHistory;
use crate::filler::{DiskFiller, FreeSpace};
use crate::kill_pipelines::connect;
use crate::mount::LoopDisk;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run};

const CLIENTS: usize = 6;
const DISK_MIB: u64 = 512;
/// Each phase lasts until this many more writes have been acknowledged or rejected.
const PHASE_WRITES: u64 = 200;

pub(crate) async fn run(
    setup: &TortureSetup,
    rounds: u32,
    mutant: Option<&str>,
) -> anyhow::Result<TestReport> {
    let disk = match LoopDisk::mounted(&setup.scratch, "mixed-pipelines", DISK_MIB)? {
        Ok(disk) => disk,
        Err(reason) => return not_run(reason),
    };
    let (mut launch, filler) = (setup.launch("mixed-pipelines")?, DiskFiller::new(&disk.path)?);
    let address = format!("127.0.0.1:{}", kvstore_testkit::free_port()?);
    let client = redis::Client::open(format!("redis://{address}"))?;
    launch.data_dir = disk.path.join("data");
    launch.environment.extend([
        ("KVSTORE_REDIS_LISTEN", address.into()),
        ("KVSTORE_FREE_SPACE_FLOOR_MB", "96".into()),
        ("KVSTORE_COLLECTION_PAGE_BYTES", "64".into()),
    ]);
    launch.environment.extend(mutant.map(|name| ("KVSTORE_MUTANT", name.into())));
    let (mut operations, mut rejected) = (0, 0);
    for round in 0..rounds {
        let history = Arc::new(PipelineHistory::default());
        // The second server shows what has survived the first one's crash.
        for filler in [None, Some(&filler)] {
            let result = run_until_killed(&launch, &client, (&history, round), filler).await;
            let mut violations = history.anomalies();
            violations.extend(result.err().map(|error| format!("round {round}: {error:#}")));
            if !violations.is_empty() {
                return Ok(TestReport::Failed(violations));
            }
        }
        operations += history.operations();
        rejected += history.rejected.load(Ordering::Relaxed);
    }
    Ok(TestReport::Passed(format!(
        "{operations} operations through {rounds} crashes and full disks, {rejected} writes rejected"
    )).audited(&[launch]))
}

async fn run_until_killed(
    launch: &LaunchConfig,
    client: &redis::Client,
    (history, round): (&Arc<PipelineHistory>, u32),
    filler: Option<&DiskFiller>,
) -> anyhow::Result<()> {
    let (server, mut clients) = (ServerUnderTest::start(launch).await?, JoinSet::new());
    for _ in 0..CLIENTS {
        let (mut connection, history) = (connect(client).await?, Arc::clone(history));
        clients.spawn(async move {
            while history.send(&mut connection, round).await? {}
            anyhow::Ok(())
        });
    }
    let phases = async {
        wait_for_more("acknowledged writes", &history.acknowledged).await?;
        let Some(filler) = filler else { return Ok(()) };
        // Just below the floor, the server still accepts the writes that add no data.
        filler.fill(FreeSpace::Bytes(if round % 2 == 0 { 0 } else { 70 << 20 })).await?;
        wait_for_more("rejected writes", &history.rejected).await?;
        filler.release().await?;
        wait_for_more("writes after space was freed", &history.acknowledged).await
    };
    let result = phases.await;
    server.kill().await?;
    clients.join_all().await.into_iter().chain([result]).collect()
}

async fn wait_for_more(what: &str, writes: &AtomicU64) -> anyhow::Result<()> {
    let before = writes.load(Ordering::Relaxed);
    eventually(what, async || {
        let count = writes.load(Ordering::Relaxed) - before;
        anyhow::ensure!(count >= PHASE_WRITES, "there were only {count}");
        Ok(())
    })
    .await
}

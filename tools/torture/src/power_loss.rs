//! Simulates power loss. While the server is under load, its ext4 file system is shut down without
//! flushing the file system journal, which discards all unsynced data. The file system is then
//! mounted again, and the data is compared with the client's journal of acknowledged writes.

use std::time::Instant;

use crate::histories::random_duration;
use crate::journal::discard_acks_after;
use crate::mount::LoopDisk;
use crate::round::RoundRunner;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::{TestReport, not_run};

const DISK_MIB: u64 = 1_024;

const LOAD_MS: std::ops::Range<u64> = 500..2_500;

pub(crate) async fn run(setup: &TortureSetup, cuts: u32) -> anyhow::Result<TestReport> {
    let mut disk = match LoopDisk::mounted(&setup.scratch, "power", DISK_MIB)? {
        Ok(disk) => disk,
        Err(reason) => return not_run(reason),
    };
    let mut launch = setup.launch("power")?;
    launch.environment.insert("KVSTORE_FREE_SPACE_FLOOR_MB", "16".into());
    launch.data_dir = disk.path.join("data");
    let mut rounds = RoundRunner::default();
    for cut in 1..=cuts {
        let server = ServerUnderTest::start(&launch).await?;
        rounds.watch(&server.client).await?;
        let load = rounds.start_load(std::slice::from_ref(&server.client));
        RoundRunner::wait_for_all_kinds(&load, random_duration(LOAD_MS)).await?;
        // Changes reported after the power cut do not count, for the reason given at
        // `discard_acks_after`.
        rounds.pause_watcher().await;
        let cut_at = Instant::now();
        if let Err(error) = disk.cut_power() {
            return not_run(format!("cannot shut down the file system: {error:#}"));
        }
        // Stop the load and then kill the server. It may already have exited because of the power
        // cut, which `kill` tolerates.
        let (mut ops, _) = rounds.abort_load(load).await;
        discard_acks_after(cut_at, &mut ops);
        server.kill().await?;
        disk.unmount()?;
        disk.mount()?;
        let server = ServerUnderTest::start(&launch).await?;
        rounds.watch(&server.client).await?;
        rounds.check(&server.client, cut, &ops).await?;
        server.kill().await?;
        let server = ServerUnderTest::start(&launch).await?;
        rounds.check_retries(&server.client, cut).await?;
        server.kill().await?;
        if !rounds.violations.is_empty() {
            break;
        }
    }
    let summary = format!("{cuts} power cuts; {}", rounds.summary());
    let report = TestReport::new(rounds.violations, summary).audited(&[launch]);
    disk.unmount()?;
    Ok(report)
}

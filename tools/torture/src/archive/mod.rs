//! The continuous archive under failures. In each round clients write while the storage is healthy, flaky, away, full or emptied,
//! after the volume was rolled back, or while a second server uses the same archive. Then the server is killed, stopped, loses its power
//! or is lost with its disk. After each round another machine restores the newest state and some random seconds, and each is
//! compared with the journal.
//!
//! The newest state has to hold whole batches in their order, all that health has reported as archived, all after a stop, and with
//! healthy storage all but the last 10 s.

mod journal;
mod plan;
mod restores;
mod rounds;
mod storage;
mod writers;

use anyhow::Context as _;

use self::{plan::plan, rounds::ArchiveRounds, storage::ArchiveStorage};
use crate::{
    mount::LoopDisk,
    setup::Setup,
    summary::{TestReport, not_run, print_line},
};

const DISK_MIB: u64 = 1_024;

/// The kind of the place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocationKind {
    Bucket,
    Directory,
}

/// `seconds`: how many random seconds are restored in all.
pub(crate) async fn run(
    setup: &Setup,
    location_kind: LocationKind,
    count: u32,
    point_in_time_restores: u32,
) -> anyhow::Result<TestReport> {
    let name = format!("archive-{location_kind:?}").to_lowercase();
    let disk = match LoopDisk::mounted(&setup.scratch, &name, DISK_MIB)? {
        Ok(disk) => disk,
        Err(reason) => return not_run(reason),
    };
    let storage = match location_kind {
        LocationKind::Bucket => ArchiveStorage::bucket()?,
        LocationKind::Directory => ArchiveStorage::directory(
            LoopDisk::mounted(&setup.scratch, "place", DISK_MIB)?.map_err(anyhow::Error::msg)?,
        )?,
    };
    let mut rounds = ArchiveRounds::new(setup, &name, disk, storage)?;
    // Half of them while the archive grows, the others from all of it.
    let restores_per_round = point_in_time_restores / 2 / count.max(1);
    for (number, round) in (1..).zip(plan(count)) {
        rounds
            .run(round, restores_per_round)
            .await
            .with_context(|| format!("round {number}, {round:?}"))?;
        print_line(&format!("{name}: round {number} of {count}, {round:?}"));
    }
    rounds.finish(point_in_time_restores).await.context("after the last round")?;
    Ok(TestReport::Passed(format!("{count} rounds; {}", rounds.summary())))
}

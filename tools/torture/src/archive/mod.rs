//! Tests the continuous archive under failures.
//!
//! In each round, clients write under one scenario. The archive's storage may be healthy, flaky,
//! unavailable, full or emptied. In other scenarios, the server's data directory has been rolled
//! back, or a second server uses the same archive. The server is then killed, shut down, powered
//! off, or lost together with its disk. After each round, a simulated second machine restores the
//! latest state and several random points in time, and each result is compared with the journal.
//!
//! The latest state must contain only complete batches, in order. It must include every write that
//! the health endpoint reported as archived, and every write if the server shut down cleanly. If
//! the storage was healthy, only the last 10 seconds may be missing.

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
    setup::TortureSetup,
    summary::{TestReport, not_run, print_line},
};

const DISK_MIB: u64 = 1_024;

/// The type of storage that holds the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocationKind {
    Bucket,
    Directory,
}

/// Runs `count` rounds. `point_in_time_restores` is the total number of restores to a random point
/// in time.
pub(crate) async fn run(
    setup: &TortureSetup,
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
    // Half of the restores happen while the archive grows, and the rest use the finished archive.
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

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

use self::{plan::plan, rounds::Rounds, storage::Storage};
use crate::{
    mount::Disk,
    setup::Setup,
    summary::{Report, not_run, say},
};

const DISK_MIB: u64 = 1_024;

/// The kind of the place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Bucket,
    Directory,
}

/// `seconds`: how many random seconds are restored in all.
pub(crate) async fn run(
    setup: &Setup,
    place: Place,
    count: u32,
    seconds: u32,
) -> anyhow::Result<Report> {
    let name = format!("archive-{place:?}").to_lowercase();
    let disk = match Disk::mounted(&setup.scratch, &name, DISK_MIB)? {
        Ok(disk) => disk,
        Err(why) => return not_run(why),
    };
    let storage = match place {
        Place::Bucket => Storage::bucket()?,
        Place::Directory => Storage::directory(
            Disk::mounted(&setup.scratch, "place", DISK_MIB)?.map_err(anyhow::Error::msg)?,
        )?,
    };
    let mut rounds = Rounds::new(setup, &name, disk, storage)?;
    // Half of them while the archive grows, the others from all of it.
    let seconds_each = seconds / 2 / count.max(1);
    for (number, round) in (1..).zip(plan(count)) {
        rounds
            .run(round, seconds_each)
            .await
            .with_context(|| format!("round {number}, {round:?}"))?;
        say(&format!("{name}: round {number} of {count}, {round:?}"));
    }
    rounds.finish(seconds).await.context("after the last round")?;
    Ok(Report::Passed(format!("{count} rounds; {}", rounds.text())))
}

//! The archive's benchmark (`make bench-archive`): the time of a restore, and what archiving takes from a server's rates.

mod rates;
mod restore;
mod server;

use anyhow::Result;

pub(crate) use self::restore::RestoreSizes;
use crate::{
    kvstore,
    machine::Machine,
    report::Report,
    settings::{Defaults, Settings},
};

/// A measurement is longer than the default of `--archive-every`, so that it has an upload.
const DEFAULTS: Defaults = Defaults { rounds: 5, seconds: 12 };

pub(crate) async fn run(settings: &Settings, sizes: &RestoreSizes) -> Result<Report> {
    settings.check_only(&["rates", "restore"])?;
    let (binary, work) = (kvstore::binary(settings.server.as_deref())?, settings.work_dir()?);
    let schedule = settings.schedule(DEFAULTS);
    let mut described = settings.described(DEFAULTS);
    described.push((
        "restored",
        format!("{} MB of values, and {} writes after the snapshot", sizes.data_mb, sizes.writes),
    ));
    let mut report = Report::new("archive", Machine::here(), settings.purpose(), described);
    if settings.wants("rates") {
        rates::measure(&binary, work.path(), schedule, &mut report).await?;
    }
    if settings.wants("restore") {
        restore::measure(&binary, work.path(), sizes, schedule.rounds, &mut report).await?;
    }
    Ok(report)
}

//! The archive benchmark (`make bench-archive`), which measures restore time and the effect of
//! archiving on throughput.

mod rates;
mod restore;
mod server;

use anyhow::Result;

pub(crate) use self::restore::RestoreSizes;
use crate::{
    kvstore,
    machine::Machine,
    report::BenchReport,
    settings::{BenchSettings, RoundDefaults},
};

/// Each measurement lasts longer than the default of `--archive-every`, so that it includes an
/// upload.
const DEFAULTS: RoundDefaults = RoundDefaults { rounds: 5, seconds: 12 };

pub(crate) async fn run(settings: &BenchSettings, sizes: &RestoreSizes) -> Result<BenchReport> {
    settings.check_only(&["rates", "restore"])?;
    let (binary, work_dir) = (kvstore::binary(settings.server.as_deref())?, settings.work_dir()?);
    let schedule = settings.schedule(DEFAULTS);
    let mut parameters = settings.describe(DEFAULTS);
    parameters.push((
        "restored",
        format!("{} MB of values, and {} writes after the snapshot", sizes.data_mb, sizes.writes),
    ));
    let mut report = BenchReport::new("archive", Machine::detect(), parameters);
    if settings.is_selected("rates") {
        rates::measure(&binary, work_dir.path(), schedule, &mut report).await?;
    }
    if settings.is_selected("restore") {
        restore::measure(&binary, work_dir.path(), sizes, schedule.rounds, &mut report).await?;
    }
    Ok(report)
}

//! The larger-than-memory benchmark (`make bench-capped`), which measures random reads and durable
//! writes under a cgroup memory limit.

mod bench;
mod memory;
mod puts;
mod reads;
mod settings;

use std::sync::Arc;

use anyhow::{Result, ensure};

pub(crate) use self::settings::LargeBenchCommand;
use self::{
    bench::{LargeBench, VALUE_BYTES},
    settings::DEFAULT_ENTRIES,
};
use crate::{
    kvstore,
    machine::Machine,
    report::BenchReport,
    settings::{BenchSettings, RoundDefaults, free_bytes},
};

const DEFAULTS: RoundDefaults = RoundDefaults { rounds: 3, seconds: 15 };
/// The disk space needed for [`DEFAULT_ENTRIES`], including temporary compaction files.
const DISK_BYTES: u64 = 10 << 30;

/// Runs the benchmark. If it fails, the report contains the reason.
pub(crate) async fn run(
    settings: &BenchSettings,
    large: &LargeBenchCommand,
) -> Result<BenchReport> {
    settings.check_only(&["reads", "puts"])?;
    let binary = kvstore::binary(settings.server.as_deref())?;
    let work_dir = settings.work_dir()?;
    let bench = LargeBench {
        binary: &binary,
        work_dir: work_dir.path(),
        schedule: settings.schedule(DEFAULTS),
        settings: large,
    };
    let mut parameters = settings.describe(DEFAULTS);
    parameters.push(("entries", format!("{} of {VALUE_BYTES} bytes", large.entries)));
    parameters.push((
        "memory cap",
        format!("{} MiB, of which --memory-mb {}", large.cap_mb, large.memory_mb),
    ));
    parameters.push((
        "random reads",
        format!(
            "with an unthrottled disk, and limited to {} disk reads per second",
            large.disk_reads
        ),
    ));
    let mut report = BenchReport::new("large", Machine::detect(), parameters);
    let selected = (settings.is_selected("reads"), settings.is_selected("puts"));
    if let Err(error) = measure(&bench, &mut report, selected).await {
        report.record_skipped("large", format!("{error:#}"));
    }
    Ok(report)
}

async fn measure(
    bench: &LargeBench<'_>,
    report: &mut BenchReport,
    (reads, puts): (bool, bool),
) -> Result<()> {
    check_disk(bench)?;
    let cgroup = bench.cgroup("kvstore")?;
    let mut memory = memory::MemoryRecorder::start(Arc::clone(&cgroup));
    let outcome = async {
        let mut server = bench.start_loaded_server(&cgroup, bench.settings.entries).await?;
        memory.finish_loading();
        let measured = async {
            if reads {
                reads::measure(bench, (&server, &cgroup), &mut memory, report).await?;
            }
            if puts {
                puts::measure(bench, &server, &mut memory, report).await?;
            }
            Ok::<(), anyhow::Error>(())
        };
        let measured = measured.await;
        server.process.check_running()?;
        measured?;
        server.check_operations(bench.settings.entries, VALUE_BYTES, 100, 100).await?;
        server.stop().await
    };
    let outcome = outcome.await;
    // Report memory even after a failure, because an OOM kill is the most likely cause.
    memory.report(bench.settings.memory_mb, report)?;
    outcome
}

fn check_disk(bench: &LargeBench<'_>) -> Result<()> {
    let needed = (DISK_BYTES / DEFAULT_ENTRIES * bench.settings.entries).max(2 << 30);
    let free = free_bytes(bench.work_dir)?;
    ensure!(
        free >= needed,
        "the benchmark needs {} GiB of disk space, but only {} GiB are free; choose another \
         directory with --work-dir",
        needed >> 30,
        free >> 30
    );
    Ok(())
}

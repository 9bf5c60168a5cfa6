//! The larger-than-memory benchmark (`make bench-large`): random reads and durable writes under a cgroup's memory limit.

mod bench;
mod memory;
mod puts;
mod reads;
mod settings;

use std::sync::Arc;

use anyhow::{Result, ensure};

pub(crate) use self::settings::LargeSettings;
use self::{
    bench::{Bench, VALUE_BYTES},
    settings::ALL_ENTRIES,
};
use crate::{
    kvstore,
    machine::Machine,
    report::Report,
    settings::{Defaults, Settings, free_bytes},
    targets::{self, Target},
};

const DEFAULTS: Defaults = Defaults { rounds: 3, seconds: 15 };
/// Disk space for [`ALL_ENTRIES`], with the temporary files of compaction.
const DISK_BYTES: u64 = 10 << 30;

const READS: &[Target] = &[targets::LARGE_READS_DISK];
const MEMORY: &[Target] = &[targets::LARGE_OOM, targets::LARGE_MEMORY, targets::LARGE_GROWTH];
const PUTS: &[Target] = &[targets::LARGE_PUT, targets::LARGE_HOT_PUT];

/// Runs the benchmark. Targets that could not be measured are reported with the reason.
pub(crate) async fn run(settings: &Settings, large: &LargeSettings) -> Result<Report> {
    settings.check_only(&["reads", "puts"])?;
    let binary = kvstore::binary(settings.server.as_deref())?;
    let work = settings.work_dir()?;
    let bench = Bench {
        binary: &binary,
        work: work.path(),
        schedule: settings.schedule(DEFAULTS),
        settings: large,
    };
    let mut described = settings.described(DEFAULTS);
    described.push(("entries", format!("{} of {VALUE_BYTES} bytes", large.entries)));
    described.push((
        "memory cap",
        format!("{} MiB, of which --memory-mb {}", large.cap_mb, large.memory_mb),
    ));
    described.push((
        "random reads",
        format!("on the disk as it is, and limited to {} reads a second", large.disk_reads),
    ));
    let mut report = Report::new("large", Machine::here(), settings.purpose(), described);
    if let Err(why) = check_disk(&bench).and_then(|()| bench.cgroup("trial").map(drop)) {
        not_run(&mut report, &[READS, MEMORY, PUTS].concat(), &why);
        return Ok(report);
    }
    let (before, wants) =
        (report.findings.len(), (settings.wants("reads"), settings.wants("puts")));
    if let Err(error) = measure(&bench, &mut report, wants).await {
        let judged: Vec<&str> =
            report.findings.iter().skip(before).map(|finding| finding.target.name).collect();
        let left: Vec<Target> = [READS, MEMORY, PUTS]
            .concat()
            .into_iter()
            .filter(|target| !judged.contains(&target.name))
            .collect();
        not_run(&mut report, &left, &error);
    }
    Ok(report)
}

async fn measure(
    bench: &Bench<'_>,
    report: &mut Report,
    (reads, puts): (bool, bool),
) -> Result<()> {
    let cgroup = bench.cgroup("kvstore")?;
    let mut memory = memory::MemoryRecorder::start(Arc::clone(&cgroup));
    let outcome = async {
        let mut server = bench.loaded(&cgroup, bench.settings.entries).await?;
        memory.loaded();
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
    // Also after a failure, of which an OOM kill is the most likely cause.
    memory.judge(bench.settings.memory_mb, report)?;
    outcome
}

fn check_disk(bench: &Bench<'_>) -> Result<()> {
    let needed = (DISK_BYTES / ALL_ENTRIES * bench.settings.entries).max(2 << 30);
    let free = free_bytes(bench.work)?;
    ensure!(
        free >= needed,
        "{} GiB of disk are needed, {} GiB are free; name another folder with --work-dir",
        needed >> 30,
        free >> 30
    );
    Ok(())
}

fn not_run(report: &mut Report, targets: &[Target], why: &anyhow::Error) {
    for target in targets {
        report.not_run(*target, format!("{why:#}"));
    }
}

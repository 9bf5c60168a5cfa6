//! Measures import, export, the effect of online backups on PUT throughput, and the startup time of
//! a server that contains data.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use super::{bench::StandardBench, closed_loops::workload_spec};
use crate::{
    baselines::bare_route::BareRoute,
    figures,
    kvstore::Kvstore,
    load::{KeyDistribution, LoadOperation, LoadPacing, LoadSpec, RunDeadline, loader::BulkLoader},
    progress::progress,
    report::{BenchReport, median},
    tools::run_measured,
    usage::peak_resident,
    workload::{HOT_KEY, VALUE_BYTES, key, key_count, scattered, value},
};

const ENTRIES: u64 = 1_000_000;
const QUICK_ENTRIES: u64 = 20_000;
/// The batch size of `kvstore import`.
const BATCH: u64 = 1_000;
const IMPORT_CONCURRENCY: usize = 4;
const CONNECTIONS: usize = 64;
const TOOL_TIMEOUT: Duration = Duration::from_secs(300);
const MB: f64 = 1e6;

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let entries = if bench.is_quick { QUICK_ENTRIES } else { ENTRIES };
    let mut server = import(bench, entries, report).await?;

    // Restart the server so that export and backup are measured without the state that the import
    // left in memory.
    server.process.stop_or_kill().await?;
    let startup_time = server.restart(HOT_KEY).await?;
    report.record(
        figures::STARTUP,
        startup_time.as_secs_f64(),
        format!("from exec to the first read, with {entries} entries"),
    );
    export(bench, &server, entries, report).await?;
    backups(bench, &server, entries, report).await?;
    server.process.check_running()?;
    server.stop().await
}

/// Compares `kvstore import` with a plain loader that sends the same batches. Returns the server of
/// the last import.
async fn import(
    bench: &StandardBench<'_>,
    entries: u64,
    report: &mut BenchReport,
) -> Result<Kvstore> {
    let file = bench.work_dir.join("entries.ndjson");
    write_lines(&file, entries).with_context(|| format!("writing {}", file.display()))?;
    let (mut ours, mut baseline, mut last) = (Vec::new(), Vec::new(), None);
    for round in 1..=bench.schedule.rounds {
        progress!("import and plain loader, round {round}");
        // Only one server may run during a measurement.
        if let Some(before) = last.take() {
            Kvstore::stop(before).await?;
        }
        let server = Kvstore::start(bench.setup()).await?;
        let loader = BulkLoader {
            port: server.port,
            entries,
            value_bytes: VALUE_BYTES,
            batch_size: BATCH,
            connections: IMPORT_CONCURRENCY,
            timeout: TOOL_TIMEOUT,
        };
        baseline.push(entries as f64 / loader.run().await?.as_secs_f64());
        server.stop().await?;

        let server = Kvstore::start(bench.setup()).await?;
        let mut tool = server.launch.client("import");
        let state = bench.work_dir.join("import-state");
        tool.arg(&file).arg("--state").arg(state).args(["--progress", "none"]);
        let usage = run_measured("kvstore import", tool, TOOL_TIMEOUT).await?;
        ours.push(entries as f64 / usage.elapsed.as_secs_f64());
        server.check_entry(entries - 1, VALUE_BYTES).await?;
        last = Some(server);
    }
    std::fs::remove_file(&file)?;
    let (ours, baseline) = (median(&ours), median(&baseline));
    report.record(
        figures::IMPORT,
        ours / baseline,
        format!("{ours:.0} vs. {baseline:.0} entries per second, with {entries} entries"),
    );
    last.context("no round was run")
}

/// Writes the loader's entries as NDJSON, in the same order.
fn write_lines(file: &Path, entries: u64) -> Result<()> {
    let mut lines = BufWriter::new(File::create(file)?);
    for number in (0..entries).map(|position| scattered(position, entries)) {
        writeln!(lines, r#"{{"key":"{}","value":"{}"}}"#, key(number), value(number, VALUE_BYTES))?;
    }
    Ok(lines.into_inner()?.sync_all()?)
}

async fn export(
    bench: &StandardBench<'_>,
    server: &Kvstore,
    entries: u64,
    report: &mut BenchReport,
) -> Result<()> {
    let bare_route =
        BareRoute::start(bench.work_dir, &server.check_entry(HOT_KEY, VALUE_BYTES).await?).await?;
    let gets = workload_spec(LoadOperation::Get, KeyDistribution::One(HOT_KEY));
    let gets = LoadSpec {
        server: bare_route.load_target(),
        workload: gets,
        connections: CONNECTIONS,
        pace: LoadPacing::Closed,
    };
    let (mut ours, mut bare, mut client_peak) = (Vec::new(), Vec::new(), 0);
    for round in 1..=bench.schedule.rounds {
        progress!("export, round {round}");
        let file = bench.work_dir.join("exported.ndjson");
        let mut tool = server.launch.client("export");
        tool.arg(&file).args(["--progress", "none"]);
        let usage = run_measured("kvstore export", tool, TOOL_TIMEOUT).await?;
        ours.push(entries as f64 / usage.elapsed.as_secs_f64());
        client_peak = client_peak.max(usage.peak_resident);
        let lines = std::fs::read(&file)?.iter().filter(|byte| **byte == b'\n').count();
        ensure!(lines as u64 == entries, "exported {lines} lines instead of {entries}");
        std::fs::remove_file(&file)?;
        bare.push(gets.run_for(bench.schedule.time).await?.sample()?.per_second);
    }
    bare_route.stop().await?;
    let (ours, bare) = (median(&ours), median(&bare));
    report.record(
        figures::EXPORT,
        ours / bare,
        format!("{ours:.0} entries vs. {bare:.0} requests per second"),
    );
    report.record(
        figures::EXPORT_CLIENT,
        client_peak as f64 / MB,
        "peak RSS of `kvstore export`, including mapped files",
    );
    let detail = "peak RSS since startup, including mapped files";
    report.record(figures::EXPORT_SERVER, peak_resident(server.process.pid())? as f64 / MB, detail);
    Ok(())
}

/// Measures PUT throughput with and without continuous backups.
async fn backups(
    bench: &StandardBench<'_>,
    server: &Kvstore,
    entries: u64,
    report: &mut BenchReport,
) -> Result<()> {
    let puts =
        workload_spec(LoadOperation::Put, KeyDistribution::Uniform(entries.min(key_count())));
    let puts = LoadSpec {
        server: server.load_target(),
        workload: puts,
        connections: CONNECTIONS,
        pace: LoadPacing::Closed,
    };
    let (mut without_backups, mut with_backups, mut backup_count) = (Vec::new(), Vec::new(), 0);
    for round in 1..=bench.schedule.rounds {
        progress!("PUT with and without backups, round {round}");
        without_backups.push(puts.run_for(bench.schedule.time).await?.sample()?.per_second);
        let stop = RunDeadline::after(TOOL_TIMEOUT);
        let (latencies, created) = tokio::join!(puts.run(stop.clone()), async {
            let created = run_backups(bench, server).await;
            stop.stop_now();
            created
        });
        with_backups.push(latencies?.sample()?.per_second);
        backup_count += created?;
    }
    let (without_backups, with_backups) = (median(&without_backups), median(&with_backups));
    let detail = format!(
        "{with_backups:.0} vs. {without_backups:.0} per second, during {backup_count} backups"
    );
    report.record(figures::BACKUP, (1.0 - with_backups / without_backups) * 100.0, detail);
    Ok(())
}

/// Creates backups for the duration of a measurement and returns their number, which is at least
/// one.
async fn run_backups(bench: &StandardBench<'_>, server: &Kvstore) -> Result<usize> {
    let (started, mut backup_count) = (Instant::now(), 0);
    while backup_count == 0 || started.elapsed() < bench.schedule.time {
        let dir = bench.work_dir.join("backup");
        let mut tool = server.launch.client("backup");
        tool.arg(&dir);
        run_measured("kvstore backup", tool, TOOL_TIMEOUT).await?;
        std::fs::remove_dir_all(&dir)?;
        backup_count += 1;
    }
    Ok(backup_count)
}

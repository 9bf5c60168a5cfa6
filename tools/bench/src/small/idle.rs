//! Measures idle memory, which is the RSS of a newly started server with an empty data directory
//! and default settings.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::bench::StandardBench;
use crate::{figures, kvstore::Kvstore, report::BenchReport, usage::ProcessMemory};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const STABILITY_TIMEOUT: Duration = Duration::from_secs(15);
/// Memory usage counts as stable if it changes by less than this between two samples.
const STABLE_BYTES: u64 = 64 << 10;

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let server = Kvstore::start(bench.setup()).await?;
    let memory = stable_memory(server.process.pid()).await?;
    let mb = |bytes: u64| bytes as f64 / 1e6;
    let detail = format!(
        "resident, including mapped files; {:.1} MB of it is anonymous",
        mb(memory.anonymous)
    );
    report.record(figures::IDLE, mb(memory.resident), detail);
    server.stop().await
}

/// Returns the memory usage once it is stable or the timeout has expired.
async fn stable_memory(pid: u32) -> Result<ProcessMemory> {
    let started = Instant::now();
    let mut last = ProcessMemory::read(pid)?;
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let now = ProcessMemory::read(pid)?;
        if now.resident.abs_diff(last.resident) < STABLE_BYTES
            || started.elapsed() > STABILITY_TIMEOUT
        {
            return Ok(now);
        }
        last = now;
    }
}

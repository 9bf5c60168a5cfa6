//! Idle memory: the RSS of a server after its start, with an empty data directory and default settings.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::bench::Bench;
use crate::{kvstore::Kvstore, report::Report, targets, usage::ProcessMemory};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
const STABLE_MAX: Duration = Duration::from_secs(15);
/// Memory usage is stable if it changes by less than this between two samples.
const STABLE_BYTES: u64 = 64 << 10;

pub(super) async fn measure(bench: &Bench<'_>, report: &mut Report) -> Result<()> {
    let server = Kvstore::start(bench.setup()).await?;
    let memory = stable_memory(server.process.pid()).await?;
    let mb = |bytes: u64| bytes as f64 / 1e6;
    let detail =
        format!("resident, mapped files included; {:.1} MB of it anonymous", mb(memory.anonymous));
    report.judge(targets::IDLE, mb(memory.resident), detail);
    server.stop().await
}

/// Returns the memory usage once it is stable, or after a time-out.
async fn stable_memory(pid: u32) -> Result<ProcessMemory> {
    let started = Instant::now();
    let mut last = ProcessMemory::of(pid)?;
    loop {
        tokio::time::sleep(SAMPLE_EVERY).await;
        let now = ProcessMemory::of(pid)?;
        if now.resident.abs_diff(last.resident) < STABLE_BYTES || started.elapsed() > STABLE_MAX {
            return Ok(now);
        }
        last = now;
    }
}

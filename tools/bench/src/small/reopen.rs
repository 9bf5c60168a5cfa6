//! Measures crash recovery time. The server is killed with SIGKILL while its write-ahead log is
//! full, and the time from exec to the first read is measured.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;

use super::bench::StandardBench;
use crate::{
    figures,
    kvstore::Kvstore,
    progress::progress,
    report::BenchReport,
    workload::{BASE, BATCH_ITEMS, VALUE_BYTES, batch_body},
};

const WAL_BYTES: u64 = 64 << 20;
const FILL_TIMEOUT: Duration = Duration::from_secs(60);
const WAL_BYTES_METRIC: &str = "kvstore_engine_wal_bytes_total";

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let mut server = Kvstore::start(bench.setup()).await?;
    let (mut slowest, mut min_log_bytes, mut batches) = (Duration::ZERO, u64::MAX, 0);
    for _ in 0..bench.schedule.rounds {
        // The log starts empty after startup, so the next recovery will replay at most the bytes
        // that are written here.
        let bytes = fill_log(&server, &mut batches).await?;
        server.process.kill().await?;
        // The last acknowledged batch must exist, because a recovery that loses data is not valid.
        let recovery_time = server.restart(last_key(batches)).await?;
        server.check_entry(last_key(batches), VALUE_BYTES).await?;
        progress!("{recovery_time:?} with {} MiB of log", bytes >> 20);
        (slowest, min_log_bytes) = (slowest.max(recovery_time), min_log_bytes.min(bytes));
    }
    let detail = format!(
        "slowest of {}, from exec to the first read of the last acknowledged key; at least {} MiB \
         of log",
        bench.schedule.rounds,
        min_log_bytes >> 20
    );
    report.record(figures::REOPEN, slowest.as_secs_f64(), detail);
    server.stop().await
}

/// Writes batches until the log contains [`WAL_BYTES`], according to [`WAL_BYTES_METRIC`]. The
/// server updates that metric once per second.
async fn fill_log(server: &Kvstore, batches: &mut u64) -> Result<u64> {
    let (mut http, started, mut sent) = (server.connect().await?, Instant::now(), 0);
    loop {
        ensure!(
            started.elapsed() < FILL_TIMEOUT,
            "the log did not reach {WAL_BYTES} bytes after {FILL_TIMEOUT:?} of writing"
        );
        if sent >= WAL_BYTES {
            let written = server
                .metric(WAL_BYTES_METRIC)
                .await?
                .with_context(|| format!("the server has no metric {WAL_BYTES_METRIC}"))?
                as u64;
            if written >= WAL_BYTES {
                return Ok(written);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        }
        let items = BATCH_ITEMS as u64;
        let body = batch_body(*batches * items..(*batches + 1) * items, VALUE_BYTES);
        sent += body.len() as u64;
        let request =
            http.request(Method::POST, &format!("{BASE}/kv/batch/"), Bytes::from(body))?;
        let response = http.send(request).await?;
        ensure!(response.status.is_success(), "a batch returned {response:?}");
        *batches += 1;
    }
}

const fn last_key(batches: u64) -> u64 {
    batches * BATCH_ITEMS as u64 - 1
}

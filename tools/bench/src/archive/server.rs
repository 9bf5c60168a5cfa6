//! Helpers that the archive benchmarks use to wait for a server.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{kvstore::Kvstore, workload::BASE};

/// The timeout for loading data and for waiting until it is archived.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until all writes have been archived.
pub(super) async fn wait_until_archived(server: &Kvstore) -> Result<()> {
    let started_at = Instant::now();
    loop {
        let health: Value = server.connect().await?.get_json(&format!("{BASE}/health/")).await?;
        let is_restorable =
            health.pointer("/archive/restorable_since").is_some_and(Value::is_string);
        if is_restorable
            && health.pointer("/archive/behind_seconds").is_some_and(|behind| *behind == 0)
        {
            return Ok(());
        }
        ensure!(
            health.get("archive").is_some() && started_at.elapsed() < STEP_TIMEOUT,
            "the archive did not catch up: {health}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

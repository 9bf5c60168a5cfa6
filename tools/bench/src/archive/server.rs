//! What the archive's measurements ask of a server.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{kvstore::Kvstore, workload::BASE};

/// The longest load, and the longest wait for an archive.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until a restore would have all writes.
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
            "the archive does not catch up: {health}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

//! Compares what health says of writes with how writes are answered.

use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError};
use tokio::time::Instant;

use crate::workload::request;

/// The time within which health must say that writes are refused.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A key that the load does not use.
const KEY: &str = "disk-pressure/health";

/// What was seen.
#[derive(Debug, Default)]
pub(super) struct HealthObservations {
    /// Times that health said so between two writes that were refused.
    pub(super) rejections_reported: u64,
    pub(super) violation: Option<String>,
}

/// Writes, and asks for health between two writes, for so long.
pub(super) async fn monitor(
    client: &Client,
    duration: Duration,
) -> anyhow::Result<HealthObservations> {
    let deadline = Instant::now() + duration;
    let mut observed = HealthObservations::default();
    let mut was_rejected = false;
    let mut wrong_since = None;
    while Instant::now() < deadline {
        let accepts = accepts_writes(client).await?;
        let is_rejected =
            request::put(client, KEY, "1".into()).await.is_err_and(|error| is_rejection(&error));
        if was_rejected && is_rejected && accepts {
            let since: Instant = *wrong_since.get_or_insert_with(Instant::now);
            if since.elapsed() > REPORT_TIMEOUT {
                observed.violation = Some(format!(
                    "writes have been refused for {REPORT_TIMEOUT:?}, and health says that they are taken"
                ));
            }
        } else {
            wrong_since = None;
            observed.rejections_reported += u64::from(was_rejected && is_rejected);
        }
        was_rejected = is_rejected;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(observed)
}

/// Whether a status says that the server can't take the write now.
pub(super) const fn is_rejection_status(status: u16) -> bool {
    matches!(status, 503 | 507)
}

fn is_rejection(error: &ClientError) -> bool {
    error.status().is_some_and(is_rejection_status)
}

async fn accepts_writes(client: &Client) -> anyhow::Result<bool> {
    let health = client.health().await.context("asking for health on a full disk")?;
    let flag =
        health.document.pointer("/cluster/can_accept_writes").and_then(|flag| flag.as_bool());
    flag.context("health does not say whether writes are taken")
}

//! Checks that the health endpoint agrees with the actual responses about whether writes are
//! accepted.

use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError};
use tokio::time::Instant;

use crate::workload::request;

/// How soon the health endpoint must report that writes are being rejected.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A key that the workload does not use.
const KEY: &str = "disk-pressure/health";

/// The result of monitoring the health endpoint.
#[derive(Debug, Default)]
pub(super) struct HealthObservations {
    /// How often the health endpoint correctly reported that writes are not accepted. A report
    /// counts as correct if the writes just before and after it were rejected.
    pub(super) rejections_reported: u64,
    pub(super) violation: Option<String>,
}

/// Alternates between writes and health requests for the given duration.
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
                    "writes have been rejected for {REPORT_TIMEOUT:?}, but the health endpoint \
                     reports that they are accepted"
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

/// Returns whether a status means that the server cannot currently accept the write.
pub(super) const fn is_rejection_status(status: u16) -> bool {
    matches!(status, 503 | 507)
}

fn is_rejection(error: &ClientError) -> bool {
    error.status().is_some_and(is_rejection_status)
}

async fn accepts_writes(client: &Client) -> anyhow::Result<bool> {
    let health = client.health().await.context("requesting the health status on a full disk")?;
    let flag =
        health.document.pointer("/cluster/can_accept_writes").and_then(|flag| flag.as_bool());
    flag.context("the health response does not indicate whether writes are accepted")
}

//! Compares what health says of writes with how writes are answered.

use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError};
use tokio::time::Instant;

use crate::workload::request;

/// The time within which health must say that writes are refused.
const TOLD_MAX: Duration = Duration::from_secs(1);

const POLL: Duration = Duration::from_millis(20);

/// A key that the load does not use.
const KEY: &str = "disk-pressure/health";

/// What was seen.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Times that health said so between two writes that were refused.
    pub(super) refusals_told: u64,
    pub(super) fault: Option<String>,
}

/// Writes, and asks for health between two writes, for so long.
pub(super) async fn watch(client: &Client, time: Duration) -> anyhow::Result<Seen> {
    let until = Instant::now() + time;
    let mut seen = Seen::default();
    let mut was_refused = false;
    let mut wrong_since = None;
    while Instant::now() < until {
        let accepts = accepts_writes(client).await?;
        let is_refused =
            request::put(client, KEY, "1".into()).await.is_err_and(|error| is_refusal(&error));
        if was_refused && is_refused && accepts {
            let since: Instant = *wrong_since.get_or_insert_with(Instant::now);
            if since.elapsed() > TOLD_MAX {
                seen.fault = Some(format!(
                    "writes have been refused for {TOLD_MAX:?}, and health says that they are taken"
                ));
            }
        } else {
            wrong_since = None;
            seen.refusals_told += u64::from(was_refused && is_refused);
        }
        was_refused = is_refused;
        tokio::time::sleep(POLL).await;
    }
    Ok(seen)
}

/// Whether a status says that the server can't take the write now.
pub(super) const fn refuses(status: u16) -> bool {
    matches!(status, 503 | 507)
}

fn is_refusal(error: &ClientError) -> bool {
    error.status().is_some_and(refuses)
}

async fn accepts_writes(client: &Client) -> anyhow::Result<bool> {
    let health = client.health().await.context("asking for health on a full disk")?;
    let said =
        health.document.pointer("/cluster/can_accept_writes").and_then(|said| said.as_bool());
    said.context("health does not say whether writes are taken")
}

//! Checks that the fields with short TTLs expire, and that the server then deletes them although no
//! client writes to their hashes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use kvstore_types::Key;
use serde_json::Value;

use super::client::ModelClient;
use super::episode::{CallOutcome, ModelCall, Route};
use super::field_ttls::{NO_FIELD, SOON};

/// If a fault delays a commit, the server finds its expired fields only in the next complete
/// round, which starts once a minute.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the hashes of an episode store only the fields that will never expire.
pub(super) async fn wait_until_reclaimed(
    client: &mut ModelClient,
    prefix: &str,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + RECLAIM_TIMEOUT;

    for key in ["@a", "@b"] {
        while let Err(error) = check_reclaimed(client, prefix, key).await {
            if Instant::now() > deadline {
                bail!("{prefix}{key} was not reclaimed in {RECLAIM_TIMEOUT:?}: {error:#}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn check_reclaimed(client: &mut ModelClient, prefix: &str, key: &str) -> anyhow::Result<()> {
    let call = ModelCall::Command(format!("HPEXPIRETIME {key} FIELDS 3 x y n"));
    let read = client.send(prefix, Route::Redis, vec![call]).await.pop().context("no outcome")?;
    let CallOutcome::Reply(Value::Array(deadlines)) = &read.outcome else { bail!("{read}") };
    ensure!(deadlines.iter().all(|deadline| deadline != SOON), "a field has yet to expire: {read}");

    let lasting = deadlines.iter().filter(|deadline| **deadline != NO_FIELD).count();
    match client.stored_fields(&Key::new(&format!("{prefix}{key}"))?).await? {
        Some(0) => bail!("the hash is empty"),
        Some(stored) => ensure!(stored == lasting, "{stored} fields are stored after {read}"),
        None => ensure!(lasting == 0, "the hash is missing after {read}"),
    }
    Ok(())
}

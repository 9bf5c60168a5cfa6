//! Writes the benchmark's records to the server in concurrent batches.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{Context, anyhow};
use indicatif::ProgressBar;
use kvstore_client::{BatchItem, Client};
use kvstore_transfer::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX};
use rand::{SeedableRng, rngs::StdRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{records::BenchRecords, retry::with_retries};
use crate::client_args::hints::explain;

/// The maximum number of concurrent batches while loading.
const BATCHES_IN_FLIGHT_MAX: usize = 16;

/// The state that all loading tasks share.
struct Loader {
    records: Arc<BenchRecords>,
    batch_size: u64,
    /// The number of the first record that no task has claimed yet.
    first_unclaimed: AtomicU64,
    bar: ProgressBar,
    stop: CancellationToken,
}

/// Writes all records and returns the number written, which is lower if the load was stopped.
pub(super) async fn load_records(
    records: &Arc<BenchRecords>,
    clients: &[Client],
    bar: &ProgressBar,
    stop: &CancellationToken,
) -> anyhow::Result<u64> {
    let values_per_batch = IMPORT_BATCH_BYTES_MAX / records.value_bytes().max(1);
    let loader = Arc::new(Loader {
        records: Arc::clone(records),
        batch_size: values_per_batch.clamp(1, IMPORT_BATCH_ITEMS_MAX) as u64,
        first_unclaimed: AtomicU64::new(0),
        bar: bar.clone(),
        stop: stop.clone(),
    });

    let mut tasks = JoinSet::new();
    for client in clients.iter().take(BATCHES_IN_FLIGHT_MAX) {
        tasks.spawn(Arc::clone(&loader).write_batches(client.clone()));
    }

    let mut written = 0;
    while let Some(joined) = tasks.join_next().await {
        written += joined.context("a worker task failed")??;
    }
    Ok(written)
}

impl Loader {
    /// Writes batches until none is left, and returns the number of records written.
    async fn write_batches(self: Arc<Self>, client: Client) -> anyhow::Result<u64> {
        let mut written = 0;
        while !self.stop.is_cancelled() {
            let Some(numbers) = self.claim_batch() else { break };
            let count = numbers.end - numbers.start;

            self.write_batch(&client, numbers).await?;
            written += count;
            self.bar.inc(count);
        }
        Ok(written)
    }

    /// Returns the record numbers of the next batch, if any are left.
    fn claim_batch(&self) -> Option<Range<u64>> {
        let start = self.first_unclaimed.fetch_add(self.batch_size, Ordering::Relaxed);
        let end = self.records.loaded().min(start.saturating_add(self.batch_size));
        if start < end { Some(start..end) } else { None }
    }

    async fn write_batch(&self, client: &Client, numbers: Range<u64>) -> anyhow::Result<()> {
        let mut random = StdRng::seed_from_u64(numbers.start);
        let mut items = Vec::new();
        for number in numbers {
            items.push(BatchItem {
                key: self.records.key(number)?,
                value: self.records.value(&mut random),
                ttl: None,
                condition: None,
            });
        }

        // Retrying is safe, because writing the same records twice is harmless.
        let written = with_retries(|| client.batch(&items, None)).await;
        written.map_err(|error| anyhow!("cannot load the records: {:#}", explain(error)))?;
        Ok(())
    }
}

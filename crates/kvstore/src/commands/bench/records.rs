//! Generates, loads and deletes the benchmark's data set.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use indicatif::ProgressBar;
use kvstore_client::{BatchItem, Client, ClientError, PageQuery};
use kvstore_transfer::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX};
use kvstore_types::{Key, limits::PAGE_ENTRIES_MAX};
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::distribution::scramble;
use crate::client_args::server::explain;

/// The fixed string that follows the prefix in every key.
const KEY_STEM: &str = "user";
/// The number of hexadecimal digits at the end of every key.
const KEY_DIGITS: usize = 16;
/// The extra length of the random buffer, so that values can start at different offsets.
const EXTRA_RANDOM_BYTES: usize = 64 << 10;
const ALPHABET: &[u8; 64] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";
/// The maximum number of concurrent batches while loading.
const BATCHES_IN_FLIGHT_MAX: usize = 16;
/// The number of keys that the cleanup deletes in one batch.
const DELETE_BATCH_KEYS: usize = 1_000;
/// The maximum number of attempts for a load or delete request.
const ATTEMPTS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct BenchRecords {
    prefix: String,
    /// The number of records that exist before the workload starts.
    loaded: u64,
    /// The current number of records, including inserts that are still in flight.
    count: AtomicU64,
    value_bytes: usize,
    /// The buffer that all values are slices of.
    random_bytes: Bytes,
}

/// The contents of the prefix before the benchmark starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PrefixContents {
    Nothing,
    /// Only benchmark records.
    Records,
    /// A key that the benchmark did not create.
    Foreign(Key),
}

impl BenchRecords {
    pub(super) fn new(prefix: &str, loaded: u64, value_bytes: usize, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let random_bytes =
            (0..value_bytes + EXTRA_RANDOM_BYTES).map(|_| random_letter(&mut random)).collect();

        Self {
            prefix: prefix.to_owned(),
            loaded,
            count: AtomicU64::new(loaded),
            value_bytes,
            random_bytes,
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) const fn loaded(&self) -> u64 {
        self.loaded
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Allocates the number of the next record to insert.
    pub(super) fn allocate_number(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the key of a record. As in YCSB, consecutive record numbers do not produce adjacent
    /// keys.
    pub(super) fn key(&self, number: u64) -> Result<Key, ClientError> {
        let text = format!("{}{KEY_STEM}{:0KEY_DIGITS$x}", self.prefix, scramble(number));
        Key::new(&text).map_err(|error| ClientError::BadAnswer(error.to_string()))
    }

    /// Returns a random string value that compresses poorly.
    pub(super) fn value(&self, random: &mut impl Rng) -> Bytes {
        let from = random.random_range(0..=EXTRA_RANDOM_BYTES);
        self.random_bytes.slice(from..from + self.value_bytes)
    }

    fn is_record_key(&self, key: &Key) -> bool {
        let digits =
            key.as_str().strip_prefix(&self.prefix).and_then(|rest| rest.strip_prefix(KEY_STEM));
        digits.is_some_and(|digits| {
            digits.len() == KEY_DIGITS
                && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        })
    }

    /// Returns the query that lists all keys under the prefix.
    fn query(&self) -> PageQuery {
        PageQuery {
            prefix: Some(self.prefix.clone()),
            keys_only: true,
            page_entries_max: Some(PAGE_ENTRIES_MAX),
            ..PageQuery::default()
        }
    }

    /// Scans the keys under the prefix, stopping at the first one that the benchmark did not
    /// create.
    pub(super) async fn inspect_prefix(&self, client: &Client) -> anyhow::Result<PrefixContents> {
        let mut pages = client.pages(&self.query());
        let mut found = PrefixContents::Nothing;
        while let Some(entries) = pages.next_page().await.map_err(explain)? {
            for entry in entries {
                if !self.is_record_key(&entry.key) {
                    return Ok(PrefixContents::Foreign(entry.key));
                }
                found = PrefixContents::Records;
            }
        }
        Ok(found)
    }

    /// Checks that the first and last records exist.
    pub(super) async fn check_loaded(&self, client: &Client) -> anyhow::Result<()> {
        let last_number = self.loaded.saturating_sub(1);
        let keys = [self.key(0)?, self.key(last_number)?];
        let entries = client.read_many(&keys).await.map_err(explain)?;
        if entries.iter().any(Option::is_none) {
            bail!(
                "could not find {} records under {:?}; omit --no-load, or set --records to the \
                 number that was loaded",
                self.loaded,
                self.prefix
            );
        }
        Ok(())
    }

    /// Writes all records and returns the number written, which is lower if the load was stopped.
    pub(super) async fn load(
        self: &Arc<Self>,
        clients: &[Client],
        bar: &ProgressBar,
        stop: &CancellationToken,
    ) -> anyhow::Result<u64> {
        let values_per_batch = IMPORT_BATCH_BYTES_MAX / self.value_bytes.max(1);
        let batch_size = values_per_batch.clamp(1, IMPORT_BATCH_ITEMS_MAX) as u64;
        let first_unclaimed = Arc::new(AtomicU64::new(0));

        let mut loaders = JoinSet::new();
        for client in clients.iter().take(BATCHES_IN_FLIGHT_MAX) {
            let client = client.clone();
            let records = Arc::clone(self);
            let first_unclaimed = Arc::clone(&first_unclaimed);
            let bar = bar.clone();
            let stop = stop.clone();
            loaders.spawn(async move {
                records.load_batches(&client, &first_unclaimed, batch_size, &bar, &stop).await
            });
        }

        sum(loaders).await
    }

    /// Claims and writes batches until none is left, and returns the number of records written.
    /// All loaders share `first_unclaimed`, which is a record number.
    async fn load_batches(
        &self,
        client: &Client,
        first_unclaimed: &AtomicU64,
        batch_size: u64,
        bar: &ProgressBar,
        stop: &CancellationToken,
    ) -> anyhow::Result<u64> {
        let mut stored = 0;
        while !stop.is_cancelled() {
            let from = first_unclaimed.fetch_add(batch_size, Ordering::Relaxed);
            let to = self.loaded.min(from.saturating_add(batch_size));
            if from >= to {
                break;
            }

            self.store(client, from, to).await?;
            stored += to - from;
            bar.inc(to - from);
        }
        Ok(stored)
    }

    /// Writes the records with the numbers `from..to` in one batch.
    async fn store(&self, client: &Client, from: u64, to: u64) -> anyhow::Result<()> {
        let mut random = StdRng::seed_from_u64(from);
        let mut items = Vec::new();
        for number in from..to {
            items.push(BatchItem {
                key: self.key(number)?,
                value: self.value(&mut random),
                ttl: None,
                condition: None,
            });
        }

        // Retrying is safe, because writing the same records twice is harmless.
        let stored = with_retries(|| client.batch(&items, None)).await;
        stored.map(drop).map_err(|error| anyhow!("cannot load the records: {:#}", explain(error)))
    }

    /// Deletes all benchmark records under the prefix, including those of earlier runs. Other keys
    /// are left untouched.
    pub(super) async fn delete(&self, client: &Client, bar: &ProgressBar) -> anyhow::Result<()> {
        let mut pages = client.pages(&self.query());
        while let Some(entries) = next_page_with_retries(&mut pages).await? {
            let keys = entries.into_iter().map(|entry| entry.key);
            let keys: Vec<Key> = keys.filter(|key| self.is_record_key(key)).collect();

            for batch in keys.chunks(DELETE_BATCH_KEYS) {
                with_retries(|| client.delete_many(batch, None)).await.map_err(explain)?;
                bar.inc(batch.len() as u64);
            }
        }
        Ok(())
    }
}

fn random_letter(random: &mut impl Rng) -> u8 {
    let index = random.random_range(0..ALPHABET.len());
    ALPHABET.get(index).copied().unwrap_or_default()
}

/// Like [`with_retries`], whose closure cannot return a future that borrows `pages` mutably.
async fn next_page_with_retries(
    pages: &mut kvstore_client::Pages,
) -> anyhow::Result<Option<Vec<kvstore_client::Entry>>> {
    let mut attempt = 1;
    loop {
        match pages.next_page().await {
            Err(error) if error.is_retryable() && attempt < ATTEMPTS_MAX => {
                tokio::time::sleep(backoff(attempt)).await
            }
            page => return page.map_err(explain),
        }
        attempt += 1;
    }
}

/// Sends an idempotent request, making up to `ATTEMPTS_MAX` attempts.
async fn with_retries<T, F: Future<Output = Result<T, ClientError>>>(
    request: impl Fn() -> F,
) -> Result<T, ClientError> {
    let mut attempt = 1;
    loop {
        match request().await {
            Err(error) if error.is_retryable() && attempt < ATTEMPTS_MAX => {
                tokio::time::sleep(backoff(attempt)).await
            }
            result => return result,
        }
        attempt += 1;
    }
}

/// Returns the retry delay, which starts at 100 ms and doubles with each attempt.
fn backoff(attempt: u32) -> Duration {
    Duration::from_millis(100) * 2_u32.saturating_pow(attempt.saturating_sub(1))
}

/// Waits for all workers and adds up their results.
async fn sum(mut workers: JoinSet<anyhow::Result<u64>>) -> anyhow::Result<u64> {
    let mut total = 0;
    while let Some(done) = workers.join_next().await {
        total += done.context("a worker task failed")??;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_keys_are_recognized_as_records() {
        let records = BenchRecords::new("bench/", 10, 100, 1);
        for number in [0, 1, 9, u64::MAX - 1] {
            assert!(records.is_record_key(&records.key(number).expect("a key")), "{number}");
        }
        for foreign in [
            "bench/",
            "bench/user",
            "bench/user00000000000000zz",
            "bench/user00000000000000000",
            "other/user0000000000000000",
        ] {
            assert!(!records.is_record_key(&Key::new(foreign).expect("a key")), "{foreign}");
        }
    }

    #[test]
    fn values_have_the_requested_length_and_differ() {
        for bytes in [1, 100, 100_000] {
            let records = BenchRecords::new("bench/", 10, bytes, 1);
            let mut random = StdRng::seed_from_u64(1);
            assert_eq!(records.value(&mut random).len(), bytes);
        }
        let records = BenchRecords::new("bench/", 10, 100, 1);
        let mut random = StdRng::seed_from_u64(1);
        assert_ne!(records.value(&mut random), records.value(&mut random));
    }
}

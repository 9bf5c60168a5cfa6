//! The workload for the archive test. Writers send batches and deletes, and record each one in the
//! journal.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use kvstore_client::{BatchItem, Client, ClientError, PageQuery, WriteOutcome};
use kvstore_types::Key;
use rand::{RngExt as _, seq::index::sample};
use tokio::task::JoinHandle;

use super::journal::{ArchiveJournal, JournaledWrite, PREFIX, ValuesByKey, key_prefix};
use crate::random;
use crate::{histories::random_duration, workload::request};

pub(super) const WRITERS: usize = 4;
const KEYS: usize = 64;
/// The pause between two writes of one writer. It limits the log size, because each restore replays
/// all writes since its snapshot.
const PAUSE_MS: std::ops::Range<u64> = 0..40;

/// A set of running writer tasks.
pub(super) struct WriterTasks {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Result<Vec<JournaledWrite>>>>,
}

impl WriterTasks {
    pub(super) fn start(client: &Client) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..WRITERS)
            .map(|writer| tokio::spawn(write(client.clone(), writer, Arc::clone(&stop))))
            .collect();
        Self { stop, tasks }
    }

    /// Stops the writers, adds their writes to the journal, and returns how many were acknowledged.
    pub(super) async fn finish(mut self, journal: &mut ArchiveJournal) -> Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        let mut acknowledged = 0;
        for (task, writes) in self.tasks.iter_mut().zip(&mut journal.0) {
            let new = task.await??;
            acknowledged += new.iter().filter(|write| write.acknowledged.is_some()).count();
            writes.extend(new);
        }
        Ok(acknowledged)
    }
}

impl Drop for WriterTasks {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Reads all of the writers' keys and values from the store.
pub(super) async fn contents(client: &Client) -> Result<ValuesByKey> {
    let (mut contents, mut pages) = (
        ValuesByKey::new(),
        client.pages(&PageQuery { prefix: Some(PREFIX.into()), ..PageQuery::default() }),
    );
    while let Some(page) = pages.next_page().await? {
        for entry in page {
            contents.insert(
                entry.key.as_str().to_owned(),
                entry.value.context("a listed entry has no value")?,
            );
        }
    }
    Ok(contents)
}

/// Writes until `stop` is set or a write has an unknown outcome.
async fn write(
    client: Client,
    writer: usize,
    stop: Arc<AtomicBool>,
) -> Result<Vec<JournaledWrite>> {
    let mut writes: Vec<JournaledWrite> = Vec::new();
    while !stop.load(Ordering::Relaxed)
        && writes.last().is_none_or(|last| last.acknowledged.is_some())
    {
        let mut write = random_write(writer, writes.last());
        match send(&client, &write).await? {
            Ok(revision) => {
                (write.acknowledged, write.revision) = (Some(Timestamp::now()), revision)
            }
            Err(error) if error.outcome() == WriteOutcome::NotApplied => {
                tokio::time::sleep(Duration::from_millis(PAUSE_MS.end)).await;
                continue;
            }
            Err(_) => {}
        }
        writes.push(write);
        tokio::time::sleep(random_duration(PAUSE_MS)).await;
    }
    Ok(writes)
}

fn random_write(writer: usize, previous: Option<&JournaledWrite>) -> JournaledWrite {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);
    let mut random = random::rng();
    let changes = match previous
        .and_then(|previous| previous.changes.get(1))
        .filter(|_| random.random_ratio(1, 4))
    {
        Some((key, _)) => vec![(key.clone(), None)],
        None => {
            let count = random.random_range(0..5);
            let keys = [0]
                .into_iter()
                .chain(sample(&mut random, KEYS - 1, count).into_iter().map(|key| key + 1));
            let length = |random: &mut rand::rngs::SmallRng| {
                if random.random_ratio(1, 200) { 100_000 } else { random.random_range(20..400) }
            };
            keys.map(|key| (format!("{}{key}", key_prefix(writer)), Some(length(&mut random))))
                .collect()
        }
    };
    JournaledWrite {
        id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
        changes,
        sent: Timestamp::now(),
        acknowledged: None,
        revision: None,
    }
}

/// Sends a write. Returns the revision for a batch, or `None` for a delete.
async fn send(client: &Client, write: &JournaledWrite) -> Result<Result<Option<u64>, ClientError>> {
    let mut items = Vec::new();
    for (key, value) in write.values() {
        let Some(value) = value else {
            return Ok(request::delete(client, key).await.map(|_| None));
        };
        items.push(BatchItem { key: Key::new(key)?, value, ttl: None, condition: None });
    }
    Ok(client
        .batch(&items, None)
        .await
        .map(|response| response.revision.map(|revision| revision.0)))
}

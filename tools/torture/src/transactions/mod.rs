//! Records multi-key histories. Each client reads a snapshot of all keys, either as one page of a
//! listing or as a multi-key read. It then commits a batch on the condition that part of the
//! snapshot is still current. The `serializable` module checks the recorded history.

mod serializable;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{Client, ClientError, EncodedItems, Entry, PageQuery, WriteOutcome};
use kvstore_types::Key;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use tokio::task::JoinSet;

use self::serializable::{
    KeyVersion, ReadSnapshot, RecordedTransaction, TransactionHistory, TransactionOutcome,
};

use crate::random;

/// The number of concurrent clients.
pub(crate) const TASKS: u32 = 4;
const KEYS: usize = 6;

/// The request timeout. A request that times out has an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// A recording in progress. Dropping it aborts its tasks.
pub(crate) struct TransactionRecording {
    shared: Arc<TransactionWorkload>,
    tasks: JoinSet<()>,
}

struct TransactionWorkload {
    clients: Vec<Client>,
    prefix: String,
    keys: Vec<Key>,
    pause_max: Duration,
    stopped: AtomicBool,
    /// A logical clock that orders invocations and responses.
    clock: AtomicU64,
    history: Mutex<TransactionHistory>,
}

/// The size of one history, or the sum over several histories.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct TransactionCounts {
    pub(crate) snapshots: usize,
    pub(crate) commits: usize,
}

impl TransactionRecording {
    /// Starts clients on keys that no other history uses. Each request goes to a random node.
    pub(crate) fn start(clients: &[Client], pause_max: Duration) -> anyhow::Result<Self> {
        let prefix = format!("transactions-{:016x}/", rand::random::<u64>());
        let keys =
            (0..KEYS).map(|key| Key::new(&format!("{prefix}{key}"))).collect::<Result<_, _>>()?;
        let (stopped, clock, history) = Default::default();
        let shared = Arc::new(TransactionWorkload {
            clients: clients.to_vec(),
            prefix,
            keys,
            pause_max,
            stopped,
            clock,
            history,
        });
        let mut tasks = JoinSet::new();
        for _ in 0..TASKS {
            let shared = Arc::clone(&shared);
            tasks.spawn(async move { shared.transact_until_stopped().await });
        }
        Ok(Self { shared, tasks })
    }

    pub(crate) fn counts(&self) -> TransactionCounts {
        let history = self.shared.history.lock();
        let commits = history
            .transactions
            .iter()
            .filter(|transaction| {
                matches!(transaction.outcome, TransactionOutcome::Committed { .. })
            })
            .count();
        TransactionCounts { snapshots: history.snapshots.len(), commits }
    }

    /// Stops the clients and appends the history's anomalies to `violations`.
    pub(crate) async fn verify(mut self, violations: &mut Vec<String>) -> TransactionCounts {
        self.shared.stopped.store(true, Ordering::Relaxed);
        while self.tasks.join_next().await.is_some() {}
        violations.extend(
            self.shared
                .history
                .lock()
                .anomalies()
                .iter()
                .map(|anomaly| format!("{}: {anomaly}", self.shared.prefix)),
        );
        self.counts()
    }
}

impl TransactionWorkload {
    async fn transact_until_stopped(&self) {
        while !self.stopped.load(Ordering::Relaxed) {
            let invoked = self.now();
            let Ok(Ok(versions)) = tokio::time::timeout(REQUEST_TIMEOUT, self.read()).await else {
                tokio::time::sleep(ERROR_BACKOFF).await;
                continue;
            };
            let snapshot = ReadSnapshot { invoked, returned: self.now(), versions };
            self.history.lock().snapshots.push(snapshot.clone());
            // The pause lets other clients invalidate the snapshot.
            tokio::time::sleep(self.pause_max.mul_f64(random::rng().random())).await;
            self.commit(&snapshot).await;
        }
    }

    async fn read(&self) -> anyhow::Result<Vec<KeyVersion>> {
        let client = self.client()?;
        let entries: Vec<Entry> = if random::rng().random() {
            client.read_many(&self.keys).await?.into_iter().flatten().collect()
        } else {
            let mut pages = client.pages(&PageQuery {
                prefix: Some(self.prefix.clone()),
                reverse: random::rng().random(),
                ..PageQuery::default()
            });
            let page = pages.next_page().await?.unwrap_or_default();
            anyhow::ensure!(
                pages.next_page().await?.is_none(),
                "the listing spans two pages, so it is not a single snapshot"
            );
            page
        };
        let version = |entry: &Entry| {
            let writer = entry
                .value
                .as_deref()
                .and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
            KeyVersion { revision: entry.revision.0, writer }
        };
        Ok(self
            .keys
            .iter()
            .map(|key| {
                entries.iter().find(|entry| entry.key == *key).map(version).unwrap_or_default()
            })
            .collect())
    }

    /// Commits a batch that writes one key unconditionally, writes a second key conditionally, and
    /// checks a third.
    async fn commit(&self, snapshot: &ReadSnapshot) {
        let mut seen: Vec<(usize, u64)> =
            snapshot.versions.iter().map(|version| version.revision).enumerate().collect();
        seen.shuffle(&mut random::rng());
        let (Some(&[(blind, _), written, checked]), Ok(client)) =
            (seen.first_chunk(), self.client())
        else {
            return;
        };
        let id = {
            let transactions = &mut self.history.lock().transactions;
            let (writes, conditions) = (vec![blind, written.0], vec![written, checked]);
            transactions.push(RecordedTransaction {
                invoked: self.now(),
                writes,
                conditions,
                outcome: TransactionOutcome::Unknown,
            });
            transactions.len() - 1
        };
        let condition = |revision| {
            if revision == 0 {
                "\"if_none_match\":\"*\"".to_owned()
            } else {
                format!("\"if_match\":{revision}")
            }
        };
        let mut items = EncodedItems::default();
        for (key, fields) in [
            (blind, format!("\"value\":\"{id}\"")),
            (written.0, format!("\"value\":\"{id}\",{}", condition(written.1))),
            (checked.0, format!("\"check\":true,{}", condition(checked.1))),
        ] {
            items.push(format!("{{\"key\":\"{}{key}\",{fields}}}", self.prefix).as_bytes());
        }
        let outcome =
            match tokio::time::timeout(REQUEST_TIMEOUT, client.batch_encoded(&items, None)).await {
                Ok(Ok(response)) => TransactionOutcome::Committed {
                    revision: response.revision.unwrap_or_default().0,
                    returned: self.now(),
                },
                Ok(Err(error)) if ClientError::outcome(&error) == WriteOutcome::NotApplied => {
                    TransactionOutcome::Aborted
                }
                Ok(Err(_)) | Err(_) => TransactionOutcome::Unknown,
            };
        if let Some(transaction) = self.history.lock().transactions.get_mut(id) {
            transaction.outcome = outcome;
        }
    }

    fn client(&self) -> anyhow::Result<&Client> {
        self.clients.choose(&mut random::rng()).context("no nodes")
    }

    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }
}

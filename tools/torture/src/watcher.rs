//! `FeedWatcher`: a client that knows only the change feed, and rebuilds the store from it while
//! the server crashes and starts again.
//!
//! It reads on from its cursor after each failure. What it has rebuilt is compared with what the
//! store's pages show, and the puts that it received can be compared with those of other listeners.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use kvstore_client::{Change, Changes, Client, Entry};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::value;
use crate::verify::{ReadEntry, StoreContents};
use crate::workload::PREFIX;

/// The time in which it must have read everything that was committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// What was read so far.
#[derive(Default)]
pub(crate) struct FeedWatcher {
    rebuilt: Arc<Mutex<RebuiltState>>,
    /// One at most.
    reader: JoinSet<()>,
}

#[derive(Default)]
struct RebuiltState {
    cursor: Option<String>,
    entries: BTreeMap<String, Entry>,
    /// The entries that were removed after they had expired, by their revisions.
    expired: BTreeMap<String, u64>,
    counts: [u64; 3],
    /// Whether a 410 is acceptable: the listener then reads the entries again.
    may_resync: bool,
    resyncs: u64,
    /// Recorded where `may_resync` is set.
    stream: PutStream,
    /// An answer that a listener must never get.
    violation: Option<String>,
}

/// The puts that a listener received, in their order.
#[derive(Debug, Default, Clone)]
pub(crate) struct PutStream {
    pub(crate) puts: Vec<ReceivedPut>,
    /// The feed answered 410, and earlier puts are missing.
    pub(crate) follows_gap: bool,
}

/// A put in the change feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReceivedPut {
    pub(crate) revision: u64,
    pub(crate) key: String,
    /// The id of the request that wrote the value.
    pub(crate) op: Option<u64>,
}

impl FeedWatcher {
    /// A listener at a node that may fall behind the log. It accepts 410, and records its stream.
    pub(crate) fn resyncing() -> Self {
        Self {
            rebuilt: Arc::new(Mutex::new(RebuiltState {
                may_resync: true,
                ..RebuiltState::default()
            })),
            reader: JoinSet::new(),
        }
    }

    /// The puts since those that were forgotten.
    pub(crate) fn stream(&self) -> PutStream {
        self.rebuilt.lock().stream.clone()
    }

    /// Forgets the puts up to a revision, which the listener has reached.
    pub(crate) fn discard_up_to(&self, revision: u64) {
        let stream = &mut self.rebuilt.lock().stream;
        stream.puts.retain(|put| put.revision > revision);
        stream.follows_gap = false;
    }

    /// How often the feed answered 410.
    pub(crate) fn resyncs(&self) -> u64 {
        self.rebuilt.lock().resyncs
    }

    /// Reads on, from a server that is there now. The first time it begins with an empty store.
    pub(crate) async fn watch(&mut self, client: &Client) -> anyhow::Result<()> {
        self.pause().await;
        let from = self.rebuilt.lock().cursor.clone();
        let mut changes = client.changes(Some(PREFIX.to_owned()), false, from.clone());
        if from.is_none() {
            changes.next().await.context("the place of now")?;
            self.rebuilt.lock().cursor = changes.cursor().map(str::to_owned);
        }
        let (client, rebuilt) = (client.clone(), Arc::clone(&self.rebuilt));
        self.reader.spawn(async move { follow(&client, changes, &rebuilt).await });
        Ok(())
    }

    /// Stops reading until the next `listen`.
    pub(crate) async fn pause(&mut self) {
        self.reader.shutdown().await;
    }

    /// Waits until what was rebuilt is what the store shows, while nobody writes. The differences that remain are faults.
    pub(crate) async fn compare(&self, contents: &StoreContents) -> Vec<String> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let differences = self.rebuilt.lock().differences(contents);
            if differences.is_empty() || Instant::now() > deadline {
                return differences;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// How many expired entries it was told of.
    pub(crate) fn expired(&self) -> u64 {
        let [_, _, expired] = self.rebuilt.lock().counts;
        expired
    }

    /// "a listener rebuilt the store from 12 puts, ..."
    pub(crate) fn summary(&self) -> String {
        let [puts, deletes, expired] = self.rebuilt.lock().counts;
        format!(
            "a listener rebuilt the store from {puts} puts, {deletes} deletes and {expired} expired entries"
        )
    }
}

async fn follow(client: &Client, mut changes: Changes, rebuilt: &Mutex<RebuiltState>) {
    let may_resync = rebuilt.lock().may_resync;
    loop {
        match changes.next().await {
            Ok(page) => {
                let mut rebuilt = rebuilt.lock();
                page.into_iter().for_each(|change| rebuilt.apply(change));
                rebuilt.cursor = changes.cursor().map(str::to_owned);
            }
            Err(error) if may_resync && error.status() == Some(410) => {
                changes = resync(client, rebuilt).await
            }
            // A damaged node answers 500 until it is replaced.
            Err(error) if may_resync && error.status() == Some(500) => {
                tokio::time::sleep(ERROR_BACKOFF).await
            }
            Err(error) if error.is_retryable() => tokio::time::sleep(ERROR_BACKOFF).await,
            Err(error) => {
                rebuilt.lock().violation = Some(format!("the feed says {error}"));
                return;
            }
        }
    }
}

/// Reads the entries that are there, and returns a reader of the changes after them.
async fn resync(client: &Client, rebuilt: &Mutex<RebuiltState>) -> Changes {
    let mut changes = client.changes(Some(PREFIX.to_owned()), false, None).from_beginning();
    let mut entries = BTreeMap::new();
    while !changes.is_current() {
        let Ok(page) = changes.next().await else {
            tokio::time::sleep(ERROR_BACKOFF).await;
            continue;
        };
        if changes.is_reset() {
            entries.clear();
        }
        for change in page {
            match change {
                Change::Put(entry) => entries.insert(entry.key.as_str().to_owned(), entry),
                Change::Deleted(key, _) | Change::Expired(key, _) => entries.remove(key.as_str()),
            };
        }
    }
    let mut rebuilt = rebuilt.lock();
    rebuilt.entries = entries;
    rebuilt.cursor = changes.cursor().map(str::to_owned);
    rebuilt.resyncs += 1;
    rebuilt.stream = PutStream { puts: Vec::new(), follows_gap: true };
    client.changes(Some(PREFIX.to_owned()), false, rebuilt.cursor.clone())
}

impl RebuiltState {
    fn apply(&mut self, change: Change) {
        let [puts, deletes, expired] = &mut self.counts;
        match change {
            Change::Put(entry) => {
                *puts += 1;
                if self.may_resync {
                    let op = entry.value.as_deref().and_then(value::author).map(|(op, _)| op);
                    self.stream.puts.push(ReceivedPut {
                        revision: entry.revision.0,
                        key: entry.key.as_str().to_owned(),
                        op,
                    });
                }
                self.entries.insert(entry.key.as_str().to_owned(), entry);
            }
            Change::Deleted(key, _) => {
                *deletes += 1;
                self.entries.remove(key.as_str());
            }
            Change::Expired(key, revision) => {
                *expired += 1;
                let removed = self.entries.remove(key.as_str());
                // An entry that had expired before a resync was not among its entries.
                let was_hidden = removed.is_none() && self.resyncs > 0;
                if removed.as_ref().map(|entry| entry.revision) != Some(revision) && !was_hidden {
                    self.violation = Some(format!(
                        "{key} expired with revision {revision}, and the feed had told of {removed:?}"
                    ));
                }
                self.expired.insert(key.as_str().to_owned(), revision.0);
            }
        }
    }

    fn differences(&self, contents: &StoreContents) -> Vec<String> {
        let mut differences: Vec<String> = self.violation.iter().cloned().collect();
        for (key, entry) in contents {
            let reported = self.entries.get(key).map(to_read_entry);
            let has_expired = reported.is_none()
                && entry.has_ttl
                && self.expired.get(key) == Some(&entry.revision);
            if reported.as_ref() != Some(entry) && !has_expired {
                let reported = reported.map(|reported| reported.revision);
                differences.push(format!(
                    "{key} has revision {}, and the feed told of {reported:?}",
                    entry.revision
                ));
            }
        }
        let extra = self
            .entries
            .iter()
            .filter(|(key, entry)| !contents.contains_key(*key) && !is_expired(entry));
        differences.extend(extra.map(|(key, entry)| {
            format!("{key} is not there, and the feed told of revision {}", entry.revision)
        }));
        differences
    }
}

fn to_read_entry(entry: &Entry) -> ReadEntry {
    let value = entry.value.clone().unwrap_or_default();
    ReadEntry { revision: entry.revision.0, value, has_ttl: entry.expires_at.is_some() }
}

/// Whether an entry has expired, and is hidden until it is removed.
fn is_expired(entry: &Entry) -> bool {
    let expiry: Option<Timestamp> =
        entry.expires_at.as_ref().and_then(|expiry| expiry.parse().ok());
    expiry.is_some_and(|expiry| expiry <= Timestamp::now())
}

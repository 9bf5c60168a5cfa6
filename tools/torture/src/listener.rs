//! `Listener`: a client that knows only the change feed, and rebuilds the store from it while the server crashes and starts again.
//!
//! It reads on from its cursor after each failure. What it has rebuilt is compared with what the store's pages show.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use kvstore_client::{Change, Changes, Client, Entry};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::verify::{Contents, ReadEntry};
use crate::workload::PREFIX;

/// The time in which it must have read everything that was committed.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);

const POLL: Duration = Duration::from_millis(10);

/// What was read so far.
#[derive(Default)]
pub(crate) struct Listener {
    rebuilt: Arc<Mutex<Rebuilt>>,
    /// One at most.
    reading: JoinSet<()>,
}

#[derive(Default)]
struct Rebuilt {
    cursor: Option<String>,
    entries: BTreeMap<String, Entry>,
    /// The entries that were removed after they had expired, by their revisions.
    expired: BTreeMap<String, u64>,
    counts: [u64; 3],
    /// An answer that a listener must never get.
    fault: Option<String>,
}

impl Listener {
    /// Reads on, from a server that is there now. The first time it begins with an empty store.
    pub(crate) async fn listen(&mut self, client: &Client) -> anyhow::Result<()> {
        self.pause().await;
        let from = self.rebuilt.lock().cursor.clone();
        let mut changes = client.changes(Some(PREFIX.to_owned()), false, from.clone());
        if from.is_none() {
            changes.next().await.context("the place of now")?;
            self.rebuilt.lock().cursor = changes.cursor().map(str::to_owned);
        }
        let rebuilt = Arc::clone(&self.rebuilt);
        self.reading.spawn(async move { follow(changes, &rebuilt).await });
        Ok(())
    }

    /// Stops reading until the next `listen`.
    pub(crate) async fn pause(&mut self) {
        self.reading.shutdown().await;
    }

    /// Waits until what was rebuilt is what the store shows, while nobody writes. The differences that remain are faults.
    pub(crate) async fn compare(&self, shown: &Contents) -> Vec<String> {
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let differences = self.rebuilt.lock().differences(shown);
            if differences.is_empty() || Instant::now() > deadline {
                return differences;
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// How many expired entries it was told of.
    pub(crate) fn expired(&self) -> u64 {
        let [_, _, expired] = self.rebuilt.lock().counts;
        expired
    }

    /// "a listener rebuilt the store from 12 puts, ..."
    pub(crate) fn text(&self) -> String {
        let [puts, deletes, expired] = self.rebuilt.lock().counts;
        format!("a listener rebuilt the store from {puts} puts, {deletes} deletes and {expired} expired entries")
    }
}

async fn follow(mut changes: Changes, rebuilt: &Mutex<Rebuilt>) {
    loop {
        match changes.next().await {
            Ok(page) => {
                let mut rebuilt = rebuilt.lock();
                page.into_iter().for_each(|change| rebuilt.apply(change));
                rebuilt.cursor = changes.cursor().map(str::to_owned);
            }
            Err(error) if error.is_retryable() => tokio::time::sleep(POLL).await,
            Err(error) => {
                rebuilt.lock().fault = Some(format!("the feed says {error}"));
                return;
            }
        }
    }
}

impl Rebuilt {
    fn apply(&mut self, change: Change) {
        let [puts, deletes, expired] = &mut self.counts;
        match change {
            Change::Put(entry) => {
                *puts += 1;
                self.entries.insert(entry.key.as_str().to_owned(), entry);
            }
            Change::Deleted(key, _) => {
                *deletes += 1;
                self.entries.remove(key.as_str());
            }
            Change::Expired(key, revision) => {
                *expired += 1;
                let ended = self.entries.remove(key.as_str());
                if ended.as_ref().map(|entry| entry.revision) != Some(revision) {
                    self.fault = Some(format!("{key} expired with revision {revision}, and the feed had told of {ended:?}"));
                }
                self.expired.insert(key.as_str().to_owned(), revision.0);
            }
        }
    }

    fn differences(&self, shown: &Contents) -> Vec<String> {
        let mut differences: Vec<String> = self.fault.iter().cloned().collect();
        for (key, entry) in shown {
            let told = self.entries.get(key).map(read);
            let has_expired = told.is_none() && entry.expires && self.expired.get(key) == Some(&entry.revision);
            if told.as_ref() != Some(entry) && !has_expired {
                let told = told.map(|told| told.revision);
                differences.push(format!("{key} has revision {}, and the feed told of {told:?}", entry.revision));
            }
        }
        let more = self.entries.iter().filter(|(key, entry)| !shown.contains_key(*key) && !is_over(entry));
        differences.extend(more.map(|(key, entry)| format!("{key} is not there, and the feed told of revision {}", entry.revision)));
        differences
    }
}

fn read(entry: &Entry) -> ReadEntry {
    let value = entry.value.clone().unwrap_or_default();
    ReadEntry { revision: entry.revision.0, value, expires: entry.expires_at.is_some() }
}

/// Whether an entry has expired, and is hidden until it is removed.
fn is_over(entry: &Entry) -> bool {
    let end: Option<Timestamp> = entry.expires_at.as_ref().and_then(|end| end.parse().ok());
    end.is_some_and(|end| end <= Timestamp::now())
}

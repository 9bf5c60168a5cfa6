//! A client that rebuilds the store from the change feed only, while the server crashes and
//! restarts.
//!
//! After each failure, the watcher resumes from its cursor. The rebuilt state is compared with a
//! listing of the store, and the received puts can be compared with those of other watchers.
//!
//! The feed responds with 410 Gone if it can no longer continue from a cursor. Depending on the
//! test, the watcher then either reports a violation or resynchronizes by reading all entries
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use kvstore_client::{Change, Changes, Client, Entry};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::feed::transcript::Transcript;
use crate::value;
use crate::verify::{ReadEntry, StoreContents, expiry_of};
use crate::workload::PREFIX;

/// How soon the watcher must have read all committed changes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// A watcher's own node is the first node passed to `watch_any`. After switching to another node,
/// the watcher reads from that node for this long before it tries its own node again.
const RETURN_AFTER: Duration = Duration::from_millis(500);

/// Follows the change feed and keeps the state rebuilt from it.
#[derive(Default)]
pub(crate) struct FeedWatcher {
    rebuilt: Arc<Mutex<RebuiltState>>,
    /// The task that reads the feed. The set contains at most one task.
    reader: JoinSet<()>,
}

#[derive(Default)]
struct RebuiltState {
    cursor: Option<String>,
    entries: BTreeMap<String, Entry>,
    /// The key and revision of each entry that was removed because it expired.
    expired: BTreeMap<String, u64>,
    counts: [u64; 3],
    /// The revision of the first put that the watcher received.
    first_put: Option<u64>,
    /// Whether a 410 response is acceptable. If so, the watcher handles it by reading all entries
    /// again.
    may_resync: bool,
    resyncs: u64,
    /// When the last resync ended.
    last_resync: Option<Timestamp>,
    /// The received puts, which the cluster test compares across watchers. Only a watcher created
    /// by [`FeedWatcher::resyncing`] records them. A watcher created by [`FeedWatcher::recording`]
    /// records every change in `transcript` instead.
    stream: PutStream,
    transcript: Option<Transcript>,
    progress: WatcherProgress,
    /// The node that sent the last page. The watcher's own node is 0.
    last_node: usize,
    /// A description of the invalid response or fatal error that the watcher received, if any.
    violation: Option<String>,
}

/// The reaction of a watcher to a 410 response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnLostCursor {
    Fails,
    Resyncs,
}

/// How many changes a watcher has received, and from where.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct WatcherProgress {
    pub(crate) from_own: u64,
    pub(crate) from_others: u64,
    /// How many times the watcher has successfully resumed on one node from a cursor that another
    /// node issued.
    pub(crate) moves: u64,
}

impl WatcherProgress {
    pub(crate) const fn changes(self) -> u64 {
        self.from_own + self.from_others
    }
}

/// The puts that a watcher received, in order.
#[derive(Debug, Default, Clone)]
pub(crate) struct PutStream {
    pub(crate) puts: Vec<ReceivedPut>,
    /// Whether earlier puts are missing because the feed returned 410.
    pub(crate) follows_gap: bool,
}

/// A put in the change feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReceivedPut {
    pub(crate) revision: u64,
    pub(crate) key: String,
    /// The ID of the request that wrote the value.
    pub(crate) op: Option<u64>,
}

impl FeedWatcher {
    /// Creates a watcher for a node that may purge changes before the watcher has read them. The
    /// watcher accepts 410 responses and records the puts that it receives.
    pub(crate) fn resyncing() -> Self {
        Self {
            rebuilt: Arc::new(Mutex::new(RebuiltState {
                may_resync: true,
                ..RebuiltState::default()
            })),
            reader: JoinSet::new(),
        }
    }

    /// Creates a watcher that keeps a transcript of all changes.
    pub(crate) fn recording(on_lost_cursor: OnLostCursor) -> Self {
        let rebuilt = RebuiltState {
            may_resync: on_lost_cursor == OnLostCursor::Resyncs,
            transcript: Some(Transcript::default()),
            ..RebuiltState::default()
        };
        Self { rebuilt: Arc::new(Mutex::new(rebuilt)), reader: JoinSet::new() }
    }

    /// Removes and returns the transcript so far.
    pub(crate) fn take_transcript(&self) -> Transcript {
        self.rebuilt.lock().transcript.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns the watcher's progress, or the violation that it has found.
    pub(crate) fn progress(&self) -> anyhow::Result<WatcherProgress> {
        let rebuilt = self.rebuilt.lock();
        match &rebuilt.violation {
            Some(violation) => anyhow::bail!("{violation}"),
            None => Ok(rebuilt.progress),
        }
    }

    /// Returns whether the rebuilt state contains a key.
    pub(crate) fn contains(&self, key: &str) -> bool {
        self.rebuilt.lock().entries.contains_key(key)
    }

    /// Returns a key of the rebuilt state whose entry expires no later than `time`.
    pub(crate) fn key_expiring_by(&self, time: Timestamp) -> Option<String> {
        let rebuilt = self.rebuilt.lock();
        rebuilt
            .entries
            .iter()
            .find(|(_, entry)| expires_by(entry, time))
            .map(|(key, _)| key.clone())
    }

    /// Returns the recorded puts that have not been discarded.
    pub(crate) fn stream(&self) -> PutStream {
        self.rebuilt.lock().stream.clone()
    }

    /// Discards the recorded puts up to `revision`, which the watcher must have reached.
    pub(crate) fn discard_up_to(&self, revision: u64) {
        let stream = &mut self.rebuilt.lock().stream;
        stream.puts.retain(|put| put.revision > revision);
        stream.follows_gap = false;
    }

    /// Returns how many times the feed responded with 410.
    pub(crate) fn resyncs(&self) -> u64 {
        self.rebuilt.lock().resyncs
    }

    /// Starts or resumes reading from the given server. On the first call, the store must be empty.
    pub(crate) async fn watch(&mut self, client: &Client) -> anyhow::Result<()> {
        self.watch_any(std::slice::from_ref(client)).await
    }

    /// Like `watch`, but switches to the other nodes while the first node is unavailable.
    pub(crate) async fn watch_any(&mut self, nodes: &[Client]) -> anyhow::Result<()> {
        self.pause().await;
        let client = nodes.first().context("no nodes")?;
        let from = self.rebuilt.lock().cursor.clone();
        let mut changes = client.changes(Some(PREFIX.to_owned()), false, from.clone());
        if from.is_none() {
            changes.next().await.context("getting the initial cursor")?;
            self.rebuilt.lock().cursor = changes.cursor().map(str::to_owned);
        }
        let (nodes, rebuilt) = (nodes.to_vec(), Arc::clone(&self.rebuilt));
        self.reader.spawn(async move { follow(&nodes, changes, &rebuilt).await });
        Ok(())
    }

    /// Stops reading until the next call to `watch`.
    pub(crate) async fn pause(&mut self) {
        self.reader.shutdown().await;
    }

    /// Waits until the rebuilt state matches the store contents, and returns any differences that
    /// remain after the timeout. No client may write during this call.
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

    /// Returns the number of expirations that the feed has reported.
    pub(crate) fn expired(&self) -> u64 {
        let [_, _, expired] = self.rebuilt.lock().counts;
        expired
    }

    /// Formats the counts for the report.
    pub(crate) fn summary(&self) -> String {
        let [puts, deletes, expired] = self.rebuilt.lock().counts;
        format!(
            "a watcher rebuilt the store from {puts} puts, {deletes} deletes and {expired} \
             expirations"
        )
    }
}

async fn follow(nodes: &[Client], mut changes: Changes, rebuilt: &Mutex<RebuiltState>) {
    let may_resync = rebuilt.lock().may_resync;
    let may_be_corrupt = may_resync && rebuilt.lock().transcript.is_none();
    let (mut node, mut moved_at) = (0, Instant::now());
    while let Some(client) = nodes.get(node) {
        let mut next_node = node;
        match changes.next().await {
            Ok(page) => {
                rebuilt.lock().apply_page(page, changes.cursor(), node);
                if moved_at.elapsed() >= RETURN_AFTER {
                    next_node = 0;
                }
            }
            Err(error) if may_resync && error.status() == Some(410) => {
                changes = resync(client, rebuilt).await
            }
            // A corrupt node returns 500 until it is replaced.
            Err(error) if may_be_corrupt && error.status() == Some(500) => {
                tokio::time::sleep(ERROR_BACKOFF).await
            }
            Err(error) if error.is_retryable() => {
                tokio::time::sleep(ERROR_BACKOFF).await;
                next_node = (node + 1) % nodes.len();
            }
            Err(error) => {
                rebuilt.lock().violation = Some(format!("the change feed failed: {error}"));
                return;
            }
        }
        if let Some(next) = nodes.get(next_node).filter(|_| next_node != node) {
            let cursor = changes.cursor().map(str::to_owned);
            changes = next.changes(Some(PREFIX.to_owned()), false, cursor);
            (node, moved_at) = (next_node, Instant::now());
        }
    }
}

/// Reads all existing entries and returns a reader for the changes that follow them.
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
    rebuilt.last_resync = Some(Timestamp::now());
    if let Some(transcript) = &mut rebuilt.transcript {
        transcript.add_gap();
    }
    rebuilt.stream = PutStream { puts: Vec::new(), follows_gap: true };
    client.changes(Some(PREFIX.to_owned()), false, rebuilt.cursor.clone())
}

impl RebuiltState {
    fn apply_page(&mut self, page: Vec<Change>, cursor: Option<&str>, node: usize) {
        if let Some(transcript) = &mut self.transcript {
            transcript.add_page(&page);
        }
        let WatcherProgress { from_own, from_others, moves } = &mut self.progress;
        *(if node == 0 { from_own } else { from_others }) += page.len() as u64;
        *moves += u64::from(node != self.last_node);
        (self.cursor, self.last_node) = (cursor.map(str::to_owned), node);
        page.into_iter().for_each(|change| self.apply(change));
    }

    fn apply(&mut self, change: Change) {
        let [puts, deletes, expired] = &mut self.counts;
        match change {
            Change::Put(entry) => {
                *puts += 1;
                self.first_put.get_or_insert(entry.revision.0);
                if self.may_resync && self.transcript.is_none() {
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
                // A resync does not return entries that have already expired, so the feed may later
                // report the expiration of a key that is not in the rebuilt state.
                // Likewise, an earlier test of the same cluster can leave expired entries behind.
                let is_leftover =
                    self.may_resync && self.first_put.is_none_or(|first| revision.0 < first);
                let was_hidden = removed.is_none() && (self.resyncs > 0 || is_leftover);
                let is_valid = removed.as_ref().map(|entry| entry.revision) == Some(revision);
                // If there is a transcript, the `feed` module checks the expirations later.
                if !is_valid && !was_hidden && self.transcript.is_none() {
                    self.violation = Some(format!(
                        "{key} expired at revision {revision}, but the feed had reported \
                         {removed:?}"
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
            // The entry can expire after the store was listed. A later resync then omits it, and
            // the feed may have reported its expiration before that resync began.
            let was_reported_expired = self.expired.get(key) == Some(&entry.revision);
            let expired_before_resync =
                entry.expires_at.zip(self.last_resync).is_some_and(|(expiry, at)| expiry <= at);
            let has_expired = reported.is_none()
                && entry.has_ttl()
                && (was_reported_expired || expired_before_resync);
            if reported.as_ref() != Some(entry) && !has_expired {
                let reported = reported.map(|reported| reported.revision);
                differences.push(format!(
                    "{key} has revision {}, but the feed reported {reported:?}",
                    entry.revision
                ));
            }
        }
        let extra = self
            .entries
            .iter()
            .filter(|(key, entry)| !contents.contains_key(*key) && !is_expired(entry));
        differences.extend(extra.map(|(key, entry)| {
            format!("{key} does not exist, but the feed reported revision {}", entry.revision)
        }));
        differences
    }
}

fn to_read_entry(entry: &Entry) -> ReadEntry {
    let value = entry.value.clone().unwrap_or_default();
    ReadEntry { revision: entry.revision.0, value, expires_at: expiry_of(entry) }
}

/// Returns whether an entry has expired. The store hides such an entry until it is removed.
fn is_expired(entry: &Entry) -> bool {
    expires_by(entry, Timestamp::now())
}

fn expires_by(entry: &Entry, time: Timestamp) -> bool {
    expiry_of(entry).is_some_and(|expiry| expiry <= time)
}

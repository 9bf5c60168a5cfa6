//! Follows the change feed during an export, because the server may not retain the changes until
//! its end.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use kvstore_client::{Change, Changes, Client, PageQuery};
use kvstore_types::{Key, Revision};

use crate::limits::EXPORT_WRITTEN_KEYS_MAX;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The latest revision of each written key, or `None` if its latest write has deleted it.
pub(super) type WrittenKeys = BTreeMap<Key, Option<Revision>>;

pub(in crate::export) struct FeedFollower {
    changes: Changes,
    start: Option<Key>,
    end: Option<Key>,
    /// This is `None` once a write has been missed.
    written_keys: Option<WrittenKeys>,
}

impl FeedFollower {
    pub(super) async fn start(client: &Client, range: &PageQuery) -> Option<Self> {
        let prefix = range.prefix.clone().or_else(|| shared_prefix(range));
        let mut position = client.changes(prefix.clone(), true, None).without_waiting();
        position.next().await.ok()?;

        // Only a reader "from the beginning" learns when it is current. With a cursor from another
        // reader, it lists nothing unless its changes have been discarded.
        let cursor = position.cursor()?.to_owned();
        Some(Self {
            changes: client.changes(prefix, true, Some(cursor)).from_beginning().without_waiting(),
            start: range.start.clone(),
            end: range.end.clone(),
            written_keys: Some(WrittenKeys::new()),
        })
    }

    /// Reads the feed, if there is one, until `work` has finished.
    pub(in crate::export) async fn follow_during<T>(
        feed: Option<&mut Self>,
        work: impl Future<Output = T>,
    ) -> T {
        let Some(feed) = feed else { return work.await };
        let mut work = pin!(work);
        loop {
            let poll = async {
                tokio::time::sleep(POLL_INTERVAL).await;
                // The next call continues where a failed or canceled one has stopped.
                feed.catch_up().await
            };
            tokio::select! {
                result = &mut work => return result,
                _ = poll => {}
            }
        }
    }

    /// Returns the keys of the range that have been written until now, or `None` if they are not
    /// known.
    pub(super) async fn written_keys(&mut self) -> Option<WrittenKeys> {
        // A full page omits a large hash that has been written again, even if that later write is
        // beyond the point at which the reader is current. The second call delivers it.
        self.catch_up().await?;
        self.catch_up().await?;
        self.written_keys.clone()
    }

    /// Returns `None` if a request fails or a write has been missed.
    async fn catch_up(&mut self) -> Option<()> {
        loop {
            let written_keys = self.written_keys.as_mut()?;
            let changes = self.changes.next().await.ok()?;

            for change in changes {
                let (key, revision) = match change {
                    Change::Put(entry) => (entry.key, Some(entry.revision)),
                    Change::Deleted(key, _) => (key, None),
                    Change::Expired(..) => continue,
                };
                let is_in_range = self.start.as_ref().is_none_or(|start| key >= *start)
                    && self.end.as_ref().is_none_or(|end| key <= *end);
                if is_in_range {
                    written_keys.insert(key, revision);
                }
            }

            if self.changes.is_reset() || written_keys.len() > EXPORT_WRITTEN_KEYS_MAX {
                self.written_keys = None;
            } else if self.changes.is_current() {
                return Some(());
            }
        }
    }
}

/// Returns the text with which both bounds start, because a token may be limited to that prefix.
fn shared_prefix(range: &PageQuery) -> Option<String> {
    let start = range.start.as_ref()?.as_str().chars();
    let end = range.end.as_ref()?.as_str().chars();
    Some(start.zip(end).map_while(|(left, right)| (left == right).then_some(left)).collect())
}

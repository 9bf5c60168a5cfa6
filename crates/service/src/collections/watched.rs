//! Gives the changes of paged hashes their JSON objects. The feed contains only a hash's *head*,
//! which is the value under its key and does not hold the fields.
//!
//! Only the current state of a hash can be read, so earlier changes are omitted. If a hash is so
//! busy that even its last change in a page is outdated, its latest state is read from a snapshot
//! and the page is read again. That state is then delivered instead of the change that wrote it, so
//! changes stay in commit order.
//!
//! For example, a page has changes of one hash at revisions 5 and 7, but the hash is at revision 9.
//! The first call of `assemble` finds 5 `Superseded` and 7 `Busy`, keeps the state at 9, and
//! returns `Outdated`. The second call omits 5 and 7, and delivers that state with the change at 9.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_types::{ChangeEvent, Consistency, Entry, FeedQuery, Key, limits::PAGE_BYTES_MAX};

use super::documents::{cannot_be_assembled, is_hash_head};
use crate::{Service, ServiceError};

pub(crate) enum AssembledPage {
    Events(Vec<ChangeEvent>),
    /// The page must be read again, so that it reaches the latest state of a hash.
    Outdated,
    /// The page must be read again with a lower limit.
    TooLarge,
}

/// The latest states of busy hashes, or `None` until they have been read. They are read at most
/// once for each page that is returned, so `Outdated` cannot repeat.
#[derive(Default)]
pub(crate) struct WatchedDocuments(Option<HashMap<Key, Entry>>);

/// The result of assembling the hash of one change.
enum AssembledChange {
    /// The entry to deliver. It is the head if the hash cannot be assembled.
    Entry(Entry),
    /// The page contains a later change of the same key.
    Superseded,
    /// The hash has changed after the end of the page.
    Busy,
    /// The hash does not fit into the rest of the page.
    DoesNotFit,
}

impl WatchedDocuments {
    pub(crate) async fn assemble(
        &mut self,
        service: &Service,
        query: &FeedQuery,
        events: Vec<ChangeEvent>,
    ) -> Result<AssembledPage, ServiceError> {
        if !events.iter().any(is_hash_change) {
            return Ok(AssembledPage::Events(events));
        }

        let last_changes: HashMap<Key, usize> =
            events.iter().enumerate().map(|(index, event)| (event.key().clone(), index)).collect();
        let mut assembled = Vec::new();
        let mut busy = Vec::new();
        let mut bytes = 0;

        for (index, event) in events.into_iter().enumerate() {
            let head = match event {
                ChangeEvent::Put(head) if is_hash_head(&head) => head,
                event => {
                    assembled.push(event);
                    continue;
                }
            };

            let is_last = last_changes.get(&head.key) == Some(&index);
            let change = self.assemble_change(service, query, &head, is_last, bytes).await?;

            let entry = match change {
                AssembledChange::Entry(entry) => entry,
                AssembledChange::Superseded => continue,
                AssembledChange::Busy => {
                    busy.push(head.key);
                    continue;
                }
                AssembledChange::DoesNotFit if query.limit > 1 => {
                    return Ok(AssembledPage::TooLarge);
                }
                // A batch is never split across pages, so a hash that does not fit keeps its head.
                AssembledChange::DoesNotFit => head,
            };
            bytes += value_bytes(&entry);
            assembled.push(ChangeEvent::Put(entry));
        }

        // Omitting a busy hash loses nothing, because the feed also contains its later change.
        let has_read_latest = self.0.is_some();
        if busy.is_empty() || has_read_latest {
            return Ok(AssembledPage::Events(assembled));
        }

        let latest = read_latest(service, query, busy, bytes).await;
        if latest.is_empty() {
            return Ok(AssembledPage::Events(assembled));
        }
        self.0 = Some(latest);
        Ok(AssembledPage::Outdated)
    }

    /// Assembles the hash of one change, for a page whose hashes already have `page_bytes`.
    /// `is_last` says whether this is the page's last change of that hash.
    async fn assemble_change(
        &self,
        service: &Service,
        query: &FeedQuery,
        head: &Entry,
        is_last: bool,
        page_bytes: usize,
    ) -> Result<AssembledChange, ServiceError> {
        if let Some(latest) = self.latest_at(head) {
            return Ok(AssembledChange::Entry(latest.clone()));
        }
        if !is_last {
            return Ok(AssembledChange::Superseded);
        }
        if page_bytes >= PAGE_BYTES_MAX {
            return Ok(AssembledChange::DoesNotFit);
        }

        let read = service.document_at(head.clone(), query.projection, Consistency::Linearizable);
        AssembledChange::of_read(Box::pin(read).await, head, page_bytes)
    }

    /// Returns the latest state of a hash, if it has been read and the change `head` wrote it.
    fn latest_at(&self, head: &Entry) -> Option<&Entry> {
        let latest = self.0.as_ref()?.get(&head.key)?;
        (latest.header.revision == head.header.revision).then_some(latest)
    }
}

impl AssembledChange {
    /// Interprets the read of a hash for a page whose hashes already have `page_bytes`.
    fn of_read(
        read: Result<Option<Entry>, ServiceError>,
        head: &Entry,
        page_bytes: usize,
    ) -> Result<Self, ServiceError> {
        match read {
            Ok(Some(document)) => Ok(Self::Entry(document)),
            Ok(None) => Ok(Self::Busy),
            Err(error) if page_bytes > 0 && error.may_succeed_in_parts() => Ok(Self::DoesNotFit),
            Err(error) if cannot_be_assembled(&error) => Ok(Self::Entry(head.clone())),
            Err(error) => Err(error),
        }
    }
}

/// Reads the latest states of busy hashes, until they fill a page that already has `bytes`.
async fn read_latest(
    service: &Service,
    query: &FeedQuery,
    busy: Vec<Key>,
    mut bytes: usize,
) -> HashMap<Key, Entry> {
    let mut latest = HashMap::new();
    for key in busy {
        if bytes < PAGE_BYTES_MAX
            && let Some(entry) = Box::pin(service.latest_document(&key, query.projection)).await
        {
            bytes += value_bytes(&entry);
            latest.insert(key, entry);
        }
    }
    latest
}

fn is_hash_change(event: &ChangeEvent) -> bool {
    matches!(event, ChangeEvent::Put(entry) if is_hash_head(entry))
}

fn value_bytes(entry: &Entry) -> usize {
    entry.value.as_ref().map_or(0, Bytes::len)
}

//! Assembles the hashes in the change feed, which contains only their heads.
//!
//! Only the current state of a hash can be read, so its earlier changes are omitted. For example, a
//! page has changes of a hash at revisions 5 and 7, but the hash is already at revision 9. The
//! first call of `assemble` keeps the state at 9 and returns `Outdated`. The caller then reads the
//! page again, and the second call delivers that state in place of the change at 9.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_structures::ServiceError;
use kvstore_types::{ChangeEvent, Consistency, Entry, FeedQuery, Key, limits::PAGE_BYTES_MAX};

use super::{cannot_be_assembled, is_hash_head};
use crate::Service;

pub(crate) enum AssembledPage {
    Events(Vec<ChangeEvent>),
    /// The page must be read again, so that it reaches the latest state of a hash.
    Outdated,
    /// The page must be read again with a lower limit.
    TooLarge,
}

/// Converts the hashes of one page, which may have to be read several times.
#[derive(Default)]
pub(crate) struct WatchedDocuments {
    latest: LatestDocuments,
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

        let last_index_by_key: HashMap<Key, usize> =
            events.iter().enumerate().map(|(index, event)| (event.key().clone(), index)).collect();
        let mut page = ConvertedPage::default();

        for (index, event) in events.into_iter().enumerate() {
            let head = match event {
                ChangeEvent::Put(head) if is_hash_head(&head) => head,
                event => {
                    page.events.push(event);
                    continue;
                }
            };

            if let Some(document) = self.latest.written_by(&head) {
                page.push_hash(document.clone());
                continue;
            }
            let is_superseded = last_index_by_key.get(&head.key) != Some(&index);
            if is_superseded {
                continue;
            }

            match read_hash(service, query, &head, page.hash_bytes).await? {
                HashRead::Document(document) => page.push_hash(document),
                HashRead::ChangedAgain => page.changed_again.push(head.key),
                HashRead::PageFull if query.limit > 1 => return Ok(AssembledPage::TooLarge),
                // The limit cannot be lowered further and a batch is never split across pages, so a
                // hash that does not fit keeps its head, like an unreadable one.
                HashRead::PageFull | HashRead::Unreadable => page.push_hash(head),
            }
        }

        Ok(self.finish(service, query, page).await)
    }

    /// Returns the page, unless it first has to catch up with hashes that have changed again. That
    /// happens at most once. Omitting such a hash loses nothing, because its later change follows.
    async fn finish(
        &mut self,
        service: &Service,
        query: &FeedQuery,
        page: ConvertedPage,
    ) -> AssembledPage {
        let has_caught_up_before = !self.latest.is_empty();
        if page.changed_again.is_empty() || has_caught_up_before {
            return AssembledPage::Events(page.events);
        }

        self.latest =
            LatestDocuments::read(service, query, page.changed_again, page.hash_bytes).await;
        if self.latest.is_empty() {
            AssembledPage::Events(page.events)
        } else {
            AssembledPage::Outdated
        }
    }
}

#[derive(Default)]
struct ConvertedPage {
    events: Vec<ChangeEvent>,
    /// The total size of the hashes among `events`.
    hash_bytes: usize,
    /// The hashes that were omitted because they have changed after the end of the page.
    changed_again: Vec<Key>,
}

impl ConvertedPage {
    fn push_hash(&mut self, entry: Entry) {
        self.hash_bytes += entry.value.as_ref().map_or(0, Bytes::len);
        self.events.push(ChangeEvent::Put(entry));
    }
}

enum HashRead {
    Document(Entry),
    /// The hash has changed after the end of the page.
    ChangedAgain,
    /// The hash does not fit into the rest of the page.
    PageFull,
    /// The hash is too large or too slow to read, so a retry would fail too.
    Unreadable,
}

/// Reads the JSON object of a hash, for a page whose hashes already have `page_bytes`.
async fn read_hash(
    service: &Service,
    query: &FeedQuery,
    head: &Entry,
    page_bytes: usize,
) -> Result<HashRead, ServiceError> {
    if page_bytes >= PAGE_BYTES_MAX {
        return Ok(HashRead::PageFull);
    }

    let read =
        service.document_if_unchanged(head.clone(), query.projection, Consistency::Linearizable);
    match Box::pin(read).await {
        Ok(Some(document)) => Ok(HashRead::Document(document)),
        Ok(None) => Ok(HashRead::ChangedAgain),
        Err(error) if page_bytes > 0 && error.may_succeed_in_parts() => Ok(HashRead::PageFull),
        Err(error) if cannot_be_assembled(&error) => Ok(HashRead::Unreadable),
        Err(error) => Err(error),
    }
}

fn is_hash_change(event: &ChangeEvent) -> bool {
    matches!(event, ChangeEvent::Put(entry) if is_hash_head(entry))
}

/// The latest states of hashes that change faster than the change feed can read them. Such a state
/// is delivered when the feed reaches the change that wrote it.
#[derive(Default)]
struct LatestDocuments(HashMap<Key, Entry>);

impl LatestDocuments {
    /// Reads hashes until they fill a page that already has `page_bytes`. A hash that cannot be read
    /// is left out.
    async fn read(
        service: &Service,
        query: &FeedQuery,
        keys: Vec<Key>,
        mut page_bytes: usize,
    ) -> Self {
        let mut documents = HashMap::new();
        for key in keys {
            if page_bytes >= PAGE_BYTES_MAX {
                break;
            }
            if let Some(entry) = Box::pin(service.latest_document(&key, query.projection)).await {
                page_bytes += entry.value.as_ref().map_or(0, Bytes::len);
                documents.insert(key, entry);
            }
        }
        Self(documents)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the latest state of a hash, if it has been read and `change` has written it.
    fn written_by(&self, change: &Entry) -> Option<&Entry> {
        let latest = self.0.get(&change.key)?;
        (latest.header.revision == change.header.revision).then_some(latest)
    }
}

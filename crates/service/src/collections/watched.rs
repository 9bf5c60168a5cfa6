//! Gives the changes of paged hashes their JSON objects, because the feed contains only heads.
//!
//! Only the current state of a hash can be read, so earlier changes are omitted. If a hash is so
//! busy that even its last change in a page is outdated, its latest state is read from a snapshot
//! and the page is read again. That state is then delivered in the place of the change that wrote
//! it, so changes stay in commit order.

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

/// The latest states of busy hashes. They are read at most once for each page that is returned.
#[derive(Default)]
pub(crate) struct WatchedDocuments(Option<HashMap<Key, Entry>>);

impl WatchedDocuments {
    pub(crate) async fn assemble(
        &mut self,
        service: &Service,
        query: &FeedQuery,
        events: Vec<ChangeEvent>,
    ) -> Result<AssembledPage, ServiceError> {
        let is_head = |event: &_| matches!(event, ChangeEvent::Put(entry) if is_hash_head(entry));
        if !events.iter().any(is_head) {
            return Ok(AssembledPage::Events(events));
        }

        let last_changes: HashMap<Key, usize> =
            events.iter().enumerate().map(|(index, event)| (event.key().clone(), index)).collect();
        let (mut assembled, mut busy, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (index, event) in events.into_iter().enumerate() {
            let head = match event {
                ChangeEvent::Put(head) if is_hash_head(&head) => head,
                event => {
                    assembled.push(event);
                    continue;
                }
            };
            let entry = match self.0.as_ref().and_then(|latest| latest.get(&head.key)) {
                Some(latest) if latest.header.revision == head.header.revision => {
                    Some(latest.clone())
                }
                _ if last_changes.get(&head.key) != Some(&index) => continue,
                _ if bytes >= PAGE_BYTES_MAX => None,
                _ => {
                    let consistency = Consistency::Linearizable;
                    let read = service.document_at(head.clone(), query.projection, consistency);
                    match Box::pin(read).await {
                        Ok(None) => {
                            busy.push(head.key);
                            continue;
                        }
                        Err(error) if bytes > 0 && error.may_succeed_in_parts() => None,
                        Err(error) if cannot_be_assembled(&error) => Some(head.clone()),
                        entry => entry?,
                    }
                }
            };
            if entry.is_none() && query.limit > 1 {
                return Ok(AssembledPage::TooLarge);
            }
            // A batch is never split across pages, so a hash that does not fit keeps its head.
            let entry = entry.unwrap_or(head);
            bytes += value_bytes(&entry);
            assembled.push(ChangeEvent::Put(entry));
        }

        if busy.is_empty() || self.0.is_some() {
            return Ok(AssembledPage::Events(assembled));
        }
        let mut latest = HashMap::new();
        for key in busy {
            if bytes < PAGE_BYTES_MAX
                && let Some(entry) = Box::pin(service.latest_document(&key, query.projection)).await
            {
                bytes += value_bytes(&entry);
                latest.insert(key, entry);
            }
        }
        if latest.is_empty() {
            return Ok(AssembledPage::Events(assembled));
        }
        self.0 = Some(latest);
        Ok(AssembledPage::Outdated)
    }
}

fn value_bytes(entry: &Entry) -> usize {
    entry.value.as_ref().map_or(0, Bytes::len)
}

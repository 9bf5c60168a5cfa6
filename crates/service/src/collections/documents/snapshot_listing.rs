//! Assembles the hashes of a page from the snapshot that the page was read from, so that all entries
//! show one moment. The page ends early for the same reasons as in `listing.rs`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_storage::StoreSnapshot;
use kvstore_structures::{ServiceError, is_paged_head};
use kvstore_types::{Consistency, Entry, Key, Page, Projection, Revision, limits::PAGE_BYTES_MAX};

use super::{
    VisibleEntry, is_hash_head,
    listing::{FieldTtlListing, ListedHash},
    live_read::LiveRead,
};
use crate::{Service, limits::DOCUMENT_PAGE_MS_MAX, scheduler::threads::ThreadPermit};

/// How the hashes of a page are listed. The fields are those of [`LiveRead`].
#[derive(Clone, Copy)]
pub(crate) struct HashListing {
    pub(crate) projection: Projection,
    pub(crate) form: FieldTtlListing,
    pub(crate) consistency: Consistency,
}

impl HashListing {
    const fn read_of(self, key: Key) -> LiveRead {
        let Self { projection, form, consistency } = self;
        LiveRead { key, projection, form, consistency }
    }
}

/// A page of a snapshot, with its hashes.
#[derive(Default)]
pub(crate) struct SnapshotPage {
    pub(crate) page: Page,
    /// Whether the page lacks a field or a whole hash that is stored but has expired.
    pub(crate) omits_fields: bool,
    /// The keys of the JSON objects that were assembled from paged hashes.
    pub(crate) paged_hashes: Vec<Key>,
    unconfirmed: Vec<UnconfirmedHash>,
}

/// A hash that the page lists without a field whose expiry is not confirmed.
struct UnconfirmedHash {
    key: Key,
    /// The revision on the page, or `None` if all fields have expired.
    listed_revision: Option<Revision>,
    /// The number of entries that precede the hash.
    position: usize,
    /// The key that the page covers before this one.
    previous_key: Option<Key>,
}

impl Service {
    /// Replaces the heads of the hashes on a page that was read from `snapshot`.
    pub(crate) async fn assemble_in_snapshot(
        &self,
        thread: ThreadPermit,
        snapshot: Arc<dyn StoreSnapshot>,
        page: Page,
        listing: HashListing,
    ) -> Result<SnapshotPage, ServiceError> {
        let service = self.clone();
        thread.run(move || service.assemble_blocking(&snapshot, page, listing)).await?
    }

    fn assemble_blocking(
        &self,
        snapshot: &Arc<dyn StoreSnapshot>,
        mut page: Page,
        listing: HashListing,
    ) -> Result<SnapshotPage, ServiceError> {
        let stored_entries = std::mem::take(&mut page.entries);
        let mut assembled = SnapshotPage { page, ..SnapshotPage::default() };
        let deadline = Instant::now() + Duration::from_millis(DOCUMENT_PAGE_MS_MAX);
        let mut bytes = 0;
        let mut last_key = None;

        for mut entry in stored_entries {
            // A page always covers its first key, so that a listing makes progress.
            if last_key.is_some() && (bytes >= PAGE_BYTES_MAX || Instant::now() > deadline) {
                assembled.page.next = last_key;
                break;
            }

            let key = entry.key.clone();
            let listed = if is_hash_head(&entry) {
                self.list_hash(snapshot, entry, listing, last_key.as_ref(), &mut assembled)?
            } else {
                if listing.projection == Projection::Header {
                    entry.value = None;
                }
                ListedHash::Entry(VisibleEntry::complete(entry))
            };

            match listed {
                ListedHash::Entry(visible) => {
                    bytes += visible.entry.value.as_ref().map_or(0, Bytes::len);
                    assembled.omits_fields |= visible.omits_fields;
                    assembled.page.entries.push(visible.entry);
                }
                ListedHash::Deleted => assembled.omits_fields = true,
                ListedHash::Postponed => {
                    assembled.page.next = last_key;
                    break;
                }
            }
            last_key = Some(key);
        }
        Ok(assembled)
    }

    /// Assembles one hash, and notes in `assembled` whether it is paged or unconfirmed.
    fn list_hash(
        &self,
        snapshot: &Arc<dyn StoreSnapshot>,
        mut head: Entry,
        listing: HashListing,
        previous_key: Option<&Key>,
        assembled: &mut SnapshotPage,
    ) -> Result<ListedHash, ServiceError> {
        let live_read = listing.read_of(head.key.clone());
        let read = match self.read_blocking(snapshot, &head, |view| live_read.run(view)) {
            Ok(read) => read,
            Err(error) => {
                if listing.projection == Projection::Header {
                    head.value = None;
                }
                return self.listed_after_failure(head, error, previous_key.is_some());
            }
        };

        if read.needs_commit {
            assembled.unconfirmed.push(UnconfirmedHash {
                key: head.key.clone(),
                listed_revision: revision_of(read.result.as_ref()),
                position: assembled.page.entries.len(),
                previous_key: previous_key.cloned(),
            });
        }

        let Some(visible) = read.result else { return Ok(ListedHash::Deleted) };
        if is_paged_collection(&head) && !is_hash_head(&visible.entry) {
            assembled.paged_hashes.push(head.key);
        }
        Ok(ListedHash::Entry(visible))
    }

    /// Confirms the expiry of the fields that a page omits. That takes transactions, so the snapshot
    /// must have ended. If such a hash has changed, the page ends before it, or consists only of it.
    pub(crate) async fn confirm_expired_fields(
        &self,
        assembled: &mut SnapshotPage,
        listing: HashListing,
    ) -> Result<(), ServiceError> {
        for hash in std::mem::take(&mut assembled.unconfirmed) {
            let current = self.read_current(listing.read_of(hash.key.clone())).await?;
            if revision_of(current.as_ref()) == hash.listed_revision {
                continue;
            }

            let page = &mut assembled.page;
            page.entries.truncate(hash.position);
            if hash.previous_key.is_none() {
                page.entries.extend(current.map(|visible| visible.entry));
            }
            page.next = Some(hash.previous_key.unwrap_or(hash.key));
            break;
        }
        Ok(())
    }
}

/// Returns whether an entry is the head of a collection whose elements are stored separately.
pub(crate) fn is_paged_collection(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|head| is_paged_head(entry.media_type.as_ref(), head))
}

fn revision_of(visible: Option<&VisibleEntry>) -> Option<Revision> {
    visible.map(|visible| visible.entry.header.revision)
}

//! Assembles the hashes in a listing, for which the store returns only their heads.
//!
//! Assembling can make a page too large or too slow, so the page may end early. A hash that cannot
//! be assembled is listed as its head, so that it does not block the listing.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvstore_storage::RejectionReason;
use kvstore_structures::{HeadExpiry, ServiceError};
use kvstore_types::{Consistency, Entry, Key, Projection, limits::PAGE_BYTES_MAX};

use super::{VisibleEntry, cannot_be_assembled, is_hash_head};
use crate::{Service, limits::DOCUMENT_PAGE_MS_MAX};

/// The form in which a listing returns a hash that has field TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldTtlListing {
    Object,
    /// The entry has the hash's head as its value, whatever the projection.
    Head,
}

/// What assembling its hashes has done to a page.
#[derive(Default)]
pub(crate) struct AssembledListing {
    /// The last key that the page still covers, if it has become too large or too slow.
    pub(crate) shortened_after: Option<Key>,
    /// Whether the page lacks a field or a whole hash that is stored but has expired.
    pub(crate) omits_fields: bool,
    /// Whether a hash may be from a later moment than the other entries.
    pub(crate) has_changed_hash: bool,
}

/// The result of assembling one hash of a listing.
pub(super) enum ListedHash {
    /// The entry to list. It is the head if the hash cannot be assembled.
    Entry(VisibleEntry),
    /// All fields have expired, or the hash has been deleted since it was listed.
    Deleted,
    /// The page ends before the hash, so that the next page can try again.
    Postponed,
}

impl Service {
    /// Replaces the heads of paged hashes in a listing. If that makes the page too large or too
    /// slow, this shortens it.
    pub(crate) async fn assemble_documents(
        &self,
        entries: &mut Vec<Entry>,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<AssembledListing, ServiceError> {
        self.assemble_hashes(entries, projection, consistency, FieldTtlListing::Object).await
    }

    /// Like `assemble_documents`, with a choice of the form of the hashes that have field TTLs.
    pub(crate) async fn assemble_hashes(
        &self,
        entries: &mut Vec<Entry>,
        projection: Projection,
        consistency: Consistency,
        form: FieldTtlListing,
    ) -> Result<AssembledListing, ServiceError> {
        if !entries.iter().any(is_hash_head) {
            return Ok(AssembledListing::default());
        }

        let deadline = Instant::now() + Duration::from_millis(DOCUMENT_PAGE_MS_MAX);
        let mut bytes = 0;
        let mut last_key = None;
        let mut listing = AssembledListing::default();

        for entry in std::mem::take(entries) {
            // A page always covers its first key, so that a listing makes progress.
            let may_end_page = last_key.is_some();
            if may_end_page && (bytes >= PAGE_BYTES_MAX || Instant::now() > deadline) {
                return Ok(AssembledListing { shortened_after: last_key, ..listing });
            }

            let key = entry.key.clone();
            let revision = entry.header.revision;
            let listed = if is_hash_head(&entry) {
                Box::pin(self.assemble_listed(entry, projection, consistency, form, may_end_page))
                    .await?
            } else {
                ListedHash::Entry(VisibleEntry::complete(entry))
            };

            match listed {
                ListedHash::Entry(visible) => {
                    bytes += visible.entry.value.as_ref().map_or(0, Bytes::len);
                    listing.omits_fields |= visible.omits_fields;
                    listing.has_changed_hash |= visible.entry.header.revision != revision;
                    entries.push(visible.entry);
                }
                ListedHash::Deleted => {
                    listing.omits_fields = true;
                    listing.has_changed_hash = true;
                }
                ListedHash::Postponed => {
                    return Ok(AssembledListing { shortened_after: last_key, ..listing });
                }
            }
            last_key = Some(key);
        }
        Ok(listing)
    }

    /// Assembles one hash of a listing.
    async fn assemble_listed(
        &self,
        head: Entry,
        projection: Projection,
        consistency: Consistency,
        form: FieldTtlListing,
        may_end_page: bool,
    ) -> Result<ListedHash, ServiceError> {
        let read = match form {
            FieldTtlListing::Object => {
                self.document_of(head.clone(), projection, consistency).await
            }
            FieldTtlListing::Head => {
                self.document_unless_field_ttls(head.clone(), projection, consistency).await
            }
        };
        match read {
            Ok(Some(document)) => Ok(ListedHash::Entry(document)),
            Ok(None) => Ok(ListedHash::Deleted),
            Err(error) => self.listed_after_failure(head, error, may_end_page),
        }
    }

    /// Decides how a listing continues after it has failed to assemble a hash.
    pub(super) fn listed_after_failure(
        &self,
        head: Entry,
        error: ServiceError,
        may_end_page: bool,
    ) -> Result<ListedHash, ServiceError> {
        // An inline head would show its expired fields.
        let is_listable =
            !matches!(self.head_expiry(&head), HeadExpiry::SomeFields | HeadExpiry::AllFields);
        if is_listable && cannot_be_assembled(&error) {
            return Ok(ListedHash::Entry(VisibleEntry::complete(head)));
        }
        if may_end_page && error.is_retryable() {
            return Ok(ListedHash::Postponed);
        }
        if self.may_never_fit(&head, &error) {
            return Ok(ListedHash::Entry(VisibleEntry::complete(head)));
        }
        Err(error)
    }

    /// Returns whether a hash has failed for lack of memory that even an idle server may not have.
    /// Assembling a hash takes the object and two copies of its largest field, which is up to three
    /// times the object's size. An object above a quarter of the budget may therefore leave too
    /// little memory for the rest of the page.
    fn may_never_fit(&self, head: &Entry, error: &ServiceError) -> bool {
        error.reason() == Some(RejectionReason::MemoryFull)
            && self.document_size(head).is_some_and(|size| size > self.budget().limit() / 4)
    }
}

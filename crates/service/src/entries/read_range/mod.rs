//! Reads one page of a key range.
//!
//! The fields of a large hash are read after the page. If the hash has changed in between, the whole
//! page is read again from a snapshot, which costs more than the first attempt.

pub(crate) mod delimited;
pub(crate) mod names;
mod prefix_cursor;
pub(crate) mod previews;

use kvstore_storage::{Reservation, ReservedRead, SnapshotKind};
use kvstore_structures::{PageSource, Permission, ServiceError, read_page, read_page_from};
use kvstore_types::{Consistency, Page, Projection, RangeQuery};

use crate::{
    ReadPool, Session,
    collections::{FieldTtlListing, HashListing},
};

/// A page and its memory reservation.
#[derive(Debug)]
pub struct ReadRangeResult {
    /// The page. Its `applied` revision is reported to the client for a stale read.
    pub page: Page,
    /// Whether expired fields of a hash were left out, so that the result must not be cached.
    pub omits_fields: bool,
    /// The page's memory reservation, which must be held until it has been sent.
    pub reservation: Reservation,
}

impl Session<'_> {
    /// Reads one page of a key range.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReadRangeResult, ServiceError> {
        self.read_range_as(scan, consistency, FieldTtlListing::Object).await
    }

    /// Like [`Self::read_range`], but lists a hash with field TTLs as a collection instead of as a
    /// JSON object.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_range_with_field_ttls(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReadRangeResult, ServiceError> {
        let mut read = self.read_range_as(scan, consistency, FieldTtlListing::Head).await?;

        // `FieldTtlListing::Head` returns the head of such a hash as its value for any projection.
        if scan.projection == Projection::Header {
            for entry in &mut read.page.entries {
                entry.value = None;
            }
        }
        Ok(read)
    }

    async fn read_range_as(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
        form: FieldTtlListing,
    ) -> Result<ReadRangeResult, ServiceError> {
        self.caller.check_range(Permission::Read, &scan.range)?;

        let ReservedRead { value: mut page, reservation } =
            read_page(&*self.store, scan, consistency).await?;

        // A large hash is stored as a head and separate fields. Assembling the fields can reach the
        // page's size or time limit, and `shortened_after` is then the last key that was covered.
        let assembled =
            self.assemble_hashes(&mut page.entries, scan.projection, consistency, form).await?;
        page.next = assembled.shortened_after.or(page.next);
        let read = ReadRangeResult { page, omits_fields: assembled.omits_fields, reservation };
        if !assembled.has_changed_hash || !self.has_common_snapshot() {
            return Ok(read);
        }

        let listing = HashListing { projection: scan.projection, form, consistency };
        Box::pin(self.repeat_in_snapshot(read, scan, listing)).await
    }

    /// Replaces a page whose entries are from different moments, unless the store has no snapshots.
    async fn repeat_in_snapshot(
        &self,
        first_read: ReadRangeResult,
        scan: &RangeQuery,
        listing: HashListing,
    ) -> Result<ReadRangeResult, ServiceError> {
        // A database ends a snapshot that is idle while it waits for a thread.
        let thread = self.read_thread(ReadPool::Parts).await?;
        let Some(snapshot) = self.store.snapshot(SnapshotKind::Brief).await? else {
            return Ok(first_read);
        };
        drop(first_read);

        let ReservedRead { value: page, reservation } =
            read_page_from(PageSource::Snapshot(&*snapshot), scan).await?;
        let mut assembled = self.assemble_in_snapshot(thread, snapshot, page, listing).await?;
        self.confirm_expired_fields(&mut assembled, listing).await?;

        let omits_fields = assembled.omits_fields;
        Ok(ReadRangeResult { page: assembled.page, omits_fields, reservation })
    }
}

//! Reads one page of a key range.

pub(crate) mod delimited;
mod names;
mod prefix_cursor;
pub(crate) mod previews;

use kvstore_storage::{Reservation, ReservedRead};
use kvstore_structures::{Permission, ServiceError, read_page};
use kvstore_types::{Consistency, Page, Projection, RangeQuery};

use crate::{Session, collections::FieldTtlListing};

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
        Ok(ReadRangeResult { page, omits_fields: assembled.omits_fields, reservation })
    }
}

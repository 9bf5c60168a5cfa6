//! Reads one page of a key range.

use kvstore_storage::{Reservation, ReservedRead};
use kvstore_types::{Consistency, Page, RangeQuery};

use crate::{Permission, ServiceError, Session, read_page::read_page};

/// A page and its memory reservation.
#[derive(Debug)]
pub struct ReadRangeResult {
    /// The page. Its `applied` revision is reported to the client for a stale read.
    pub page: Page,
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
        self.caller.check_range(Permission::Read, &scan.range)?;
        let ReservedRead { value: mut page, reservation } =
            read_page(&*self.store, scan, consistency).await?;
        if let Some(last) =
            self.assemble_documents(&mut page.entries, scan.projection, consistency).await?
        {
            page.next = Some(last);
        }
        Ok(ReadRangeResult { page, reservation })
    }
}

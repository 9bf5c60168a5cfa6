//! Reads one page of a key range.

use bytes::Bytes;
use kvstore_storage::{Reservation, ReservedRead};
use kvstore_types::{Consistency, Key, Page, RangeQuery};

use crate::{
    Permission, Service, ServiceError, Session, long_names::read_names, read_page::read_page,
};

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

impl Service {
    /// Returns the original Redis name, if there is one, for each of the first keys. It covers at
    /// least one key, and checks no permissions.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn original_names(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, ServiceError> {
        // The caller has read the keys from this node, so the node also has their records.
        let is_local = self.store.capabilities().store_wide_order;
        let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
        Ok(read_names(&*self.store, keys, consistency).await?)
    }
}

//! Reads one page of a key range.

use kvstore_storage::{Reservation, ReservedRead, Store, StoreError};
use kvstore_types::{Consistency, Page, RangeQuery, limits::PAGE_ENTRIES_MAX};

use crate::{Permission, ServiceError, Session, messages};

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
        let ReservedRead { value: page, reservation } =
            read_page(&*self.store, scan, consistency).await?;
        Ok(ReadRangeResult { page, reservation })
    }
}

/// Reads a page without the entries of published messages. Every listing uses this function instead
/// of [`Store::read_range`].
pub(crate) async fn read_page(
    store: &dyn Store,
    query: &RangeQuery,
    consistency: Consistency,
) -> Result<ReservedRead<Page>, StoreError> {
    let remove_messages = |page: &mut Page| {
        let before = page.entries.len();
        page.entries.retain(|entry| !messages::is_reserved(entry.key.as_str()));
        before - page.entries.len()
    };
    let mut reserved_page = store.read_range(query, consistency).await?;
    if remove_messages(&mut reserved_page.value) == 0
        || reserved_page.value.next.is_none()
        || query.limit >= PAGE_ENTRIES_MAX
    {
        return Ok(reserved_page);
    }
    // Messages have used up part of the limit. A page must be one snapshot, so read it again with
    // the largest limit instead of extending it.
    drop(reserved_page);
    let mut reserved_page = store
        .read_range(&RangeQuery { limit: PAGE_ENTRIES_MAX, ..query.clone() }, consistency)
        .await?;
    let page = &mut reserved_page.value;
    remove_messages(page);
    if page.entries.len() > query.limit.max(1) {
        page.entries.truncate(query.limit.max(1));
        page.next = page.entries.last().map(|entry| entry.key.clone());
    }
    Ok(reserved_page)
}

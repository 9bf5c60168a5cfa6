//! Read a page of a key range.

use kvstore_storage::{Reservation, Reserved, Store, StoreError};
use kvstore_types::{Consistency, Page, RangeQuery, limits::PAGE_ENTRIES_MAX};

use crate::{Permission, ServiceError, Session, messages};

/// A page.
#[derive(Debug)]
pub struct ReadRangeResult {
    /// The page; its `applied` is what a stale answer reports.
    pub page: Page,
    /// The page's share of the budget; to be kept until it is sent.
    pub reservation: Reservation,
}

impl Session<'_> {
    /// Reads one page.
    ///
    /// # Errors
    /// No memory is left for the page, or the store failed.
    pub async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReadRangeResult, ServiceError> {
        self.caller.check_range(Permission::Read, &scan.range)?;
        let Reserved { value: page, reservation } =
            read_page(&*self.store, scan, consistency).await?;
        Ok(ReadRangeResult { page, reservation })
    }
}

/// Reads a page without the entries of published messages. Every listing uses this function instead of [`Store::read_range`].
pub(crate) async fn read_page(
    store: &dyn Store,
    query: &RangeQuery,
    consistency: Consistency,
) -> Result<Reserved<Page>, StoreError> {
    let remove_messages = |page: &mut Page| {
        let before = page.entries.len();
        page.entries.retain(|entry| !messages::is_reserved(entry.key.as_str()));
        before - page.entries.len()
    };
    let mut held = store.read_range(query, consistency).await?;
    if remove_messages(&mut held.value) == 0
        || held.value.next.is_none()
        || query.limit >= PAGE_ENTRIES_MAX
    {
        return Ok(held);
    }
    // Messages have used up part of the limit. A page is one snapshot, so it is read again with the largest limit instead of being extended.
    drop(held);
    let mut held = store
        .read_range(&RangeQuery { limit: PAGE_ENTRIES_MAX, ..query.clone() }, consistency)
        .await?;
    let page = &mut held.value;
    remove_messages(page);
    if page.entries.len() > query.limit.max(1) {
        page.entries.truncate(query.limit.max(1));
        page.next = page.entries.last().map(|entry| entry.key.clone());
    }
    Ok(held)
}

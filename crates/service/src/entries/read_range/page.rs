//! Reads a page of a range without the entries that clients must not see: the parts of collections
//! and published messages. Every listing uses this module instead of [`Store::read_range`].

use kvstore_storage::{ReservedRead, Store, StoreError};
use kvstore_types::{
    Consistency, Key, KeyRange, Page, Projection, RangeQuery, limits::PAGE_ENTRIES_MAX,
};

use crate::{
    change_feed::messages,
    collections::{AFTER_PARTS, BEFORE_PARTS},
};

/// Reads one page. The parts of all collections occupy one contiguous key range. This function
/// reads the keys before and after that range separately, so it never scans the parts. Ordinary
/// keys rarely sort after the parts, so nearly every page comes from one side and one snapshot.
pub(crate) async fn read_page(
    store: &dyn Store,
    query: &RangeQuery,
    consistency: Consistency,
) -> Result<ReservedRead<Page>, StoreError> {
    let (before, after) = (&*BEFORE_PARTS, &*AFTER_PARTS);
    let (lower, upper) = (query.range.up_to(before), query.range.starting_at(after));
    let (first, second) = if query.reverse { (upper, lower) } else { (lower, upper) };
    let has_left_first =
        |cursor: &Key| if query.reverse { cursor <= after } else { cursor >= before };
    let first =
        first.filter(|_| second.is_none() || !query.after.as_ref().is_some_and(has_left_first));
    let side = |range| RangeQuery { range, ..query.clone() };
    let (first, second) = match (first, second) {
        (Some(first), Some(second)) => (side(first), side(second)),
        (Some(range), None) | (None, Some(range)) => {
            return read_without_messages(store, &side(range), consistency).await;
        }
        // The range contains only parts, which are hidden, so read an empty range instead.
        (None, None) => {
            let nothing = KeyRange::new(Some(before.clone()), Some(before.clone()), None);
            let query = RangeQuery::of(nothing.map_err(|e| StoreError::Read(e.to_string()))?);
            return store.read_range(&query, consistency).await;
        }
    };

    let mut read = read_without_messages(store, &first, consistency).await?;
    if read.value.next.is_some() {
        return Ok(read);
    }

    // On a cluster node, the first read has already waited for any read barrier that `consistency`
    // requires, so the remaining reads can use the node's local data.
    let consistency =
        if store.capabilities().store_wide_order { Consistency::Stale } else { consistency };
    let Some(last) = read.value.entries.last().map(|entry| entry.key.clone()) else {
        return read_without_messages(store, &second, consistency).await;
    };

    let probe = RangeQuery { limit: 1, projection: Projection::Header, ..second.clone() };
    let beyond = store.read_range(&probe, consistency).await?.value;
    if beyond.entries.is_empty() && beyond.next.is_none() {
        return Ok(read);
    }

    // Both sides have keys, so one page spans them as far as its limit allows.
    read.value.next = Some(last);
    let limit = query.limit.clamp(1, PAGE_ENTRIES_MAX).saturating_sub(read.value.entries.len());
    if limit > 0 {
        let more =
            read_without_messages(store, &RangeQuery { limit, ..second }, consistency).await?;
        let (ReservedRead { value: more, reservation }, page) = (more, &mut read.value);
        let bytes = reservation.bytes();
        drop(reservation);
        if read.reservation.grow(bytes) {
            page.entries.extend(more.entries);
            page.next = more.next;
        }
    }
    Ok(read)
}

async fn read_without_messages(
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

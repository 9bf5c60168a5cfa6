//! Reads a page of a range without the entries that clients must not see: the parts of collections
//! and published messages. Every listing uses this module instead of [`Store::read_range`].
//!
//! *Parts* are the hidden entries that hold the elements of large collections. They divide the
//! other keys into two *sides*. The *first* side is the one that a scan reaches first, which is the
//! upper side in a reverse scan.
//!
//! ```text
//! lower side ... BEFORE_PARTS | parts | AFTER_PARTS ... upper side
//! ```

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
    let (first, second) = match remaining_sides(query) {
        (Some(first), Some(second)) => (with_range(query, first), with_range(query, second)),
        (Some(range), None) | (None, Some(range)) => {
            return read_without_messages(store, &with_range(query, range), consistency).await;
        }
        // The range contains only parts, which are hidden, so read an empty range instead.
        (None, None) => return store.read_range(&empty_query()?, consistency).await,
    };

    let mut read = read_without_messages(store, &first, consistency).await?;
    let is_page_full = read.value.next.is_some();
    if is_page_full {
        return Ok(read);
    }

    // With `store_wide_order`, the first read has already brought this node's data as far up to
    // date as `consistency` requires. The remaining reads can therefore use that local data.
    let consistency =
        if store.capabilities().store_wide_order { Consistency::Stale } else { consistency };
    let Some(last) = read.value.entries.last().map(|entry| entry.key.clone()) else {
        return read_without_messages(store, &second, consistency).await;
    };

    // If the second side has no keys, the range ends here and the page needs no cursor.
    let probe = RangeQuery { limit: 1, projection: Projection::Header, ..second.clone() };
    let beyond = store.read_range(&probe, consistency).await?.value;
    let is_second_side_empty = beyond.entries.is_empty() && beyond.next.is_none();
    if is_second_side_empty {
        return Ok(read);
    }

    // Both sides have keys, so one page spans them as far as its limit allows. If nothing can be
    // appended, the next page continues after `last`. Otherwise, the append replaces this cursor.
    read.value.next = Some(last);
    let limit = query.limit.clamp(1, PAGE_ENTRIES_MAX).saturating_sub(read.value.entries.len());
    if limit > 0 {
        let more =
            read_without_messages(store, &RangeQuery { limit, ..second }, consistency).await?;
        append_if_memory_allows(&mut read, more);
    }
    Ok(read)
}

/// Returns the ranges on the two sides of the parts, in scan order. A side is `None` if the query
/// has no keys there, or if its cursor has already moved on to the second side.
fn remaining_sides(query: &RangeQuery) -> (Option<KeyRange>, Option<KeyRange>) {
    let lower = query.range.up_to(&BEFORE_PARTS);
    let upper = query.range.starting_at(&AFTER_PARTS);
    let (first, second) = if query.reverse { (upper, lower) } else { (lower, upper) };

    if second.is_some() && has_left_first_side(query) { (None, second) } else { (first, second) }
}

fn has_left_first_side(query: &RangeQuery) -> bool {
    let Some(cursor) = &query.after else { return false };
    if query.reverse { *cursor <= *AFTER_PARTS } else { *cursor >= *BEFORE_PARTS }
}

fn with_range(query: &RangeQuery, range: KeyRange) -> RangeQuery {
    RangeQuery { range, ..query.clone() }
}

/// Returns a query that finds nothing, because its only key is a bound that no entry has.
fn empty_query() -> Result<RangeQuery, StoreError> {
    let bound: &Key = &BEFORE_PARTS;
    let range = KeyRange::new(Some(bound.clone()), Some(bound.clone()), None);
    range.map(RangeQuery::of).map_err(|error| StoreError::Read(error.to_string()))
}

/// Moves the entries of `more` and their memory to `read`. If another request takes that memory in
/// between, `read` stays unchanged.
fn append_if_memory_allows(read: &mut ReservedRead<Page>, more: ReservedRead<Page>) {
    let ReservedRead { value: more, reservation } = more;
    let bytes = reservation.bytes();
    drop(reservation);

    if read.reservation.grow(bytes) {
        read.value.entries.extend(more.entries);
        read.value.next = more.next;
    }
}

async fn read_without_messages(
    store: &dyn Store,
    query: &RangeQuery,
    consistency: Consistency,
) -> Result<ReservedRead<Page>, StoreError> {
    let mut reserved_page = store.read_range(query, consistency).await?;
    let removed = remove_messages(&mut reserved_page.value);
    let is_short_of_entries = removed > 0 && reserved_page.value.next.is_some();
    let can_raise_limit = query.limit < PAGE_ENTRIES_MAX;
    if !is_short_of_entries || !can_raise_limit {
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
    let limit = query.limit.max(1);
    if page.entries.len() > limit {
        page.entries.truncate(limit);
        page.next = page.entries.last().map(|entry| entry.key.clone());
    }
    Ok(reserved_page)
}

/// Returns the number of entries that were removed.
fn remove_messages(page: &mut Page) -> usize {
    let before = page.entries.len();
    page.entries.retain(|entry| !messages::is_reserved(entry.key.as_str()));
    before - page.entries.len()
}

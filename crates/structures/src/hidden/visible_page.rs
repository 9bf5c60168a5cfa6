//! Reads a page of a range without the entries that clients must not see. Every listing uses this
//! module instead of [`Store::read_range`].
//!
//! Published messages are removed from the page. The [parts](crate::collections) of collections
//! occupy one contiguous key range. The two [sides](super::sides) of that range are read
//! separately, so the parts are never scanned.

use kvstore_storage::{ReservedRead, Store, StoreError, StoreSnapshot};
use kvstore_types::{
    Consistency, Entry, Key, Page, Projection, RangeQuery, limits::PAGE_ENTRIES_MAX,
};

use super::{
    messages,
    sides::{RemainingSides, empty_query},
};

/// Where the entries of a page come from.
#[derive(Clone, Copy)]
pub enum PageSource<'a> {
    Store(&'a dyn Store, Consistency),
    /// The store, including the entries that only a wrong clock may be hiding.
    Retained(&'a dyn Store),
    Snapshot(&'a dyn StoreSnapshot),
}

impl PageSource<'_> {
    async fn read_range(self, query: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        match self {
            Self::Store(store, consistency) => store.read_range(query, consistency).await,
            Self::Retained(store) => store.read_retained_range(query).await,
            Self::Snapshot(snapshot) => snapshot.read_range(query).await,
        }
    }

    /// Reads entries that never expire.
    pub(super) async fn read_many(
        self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        match self {
            Self::Store(store, consistency) => store.read_many(keys, consistency).await,
            Self::Retained(store) => store.read_many(keys, Consistency::Linearizable).await,
            Self::Snapshot(snapshot) => snapshot.read_many(keys).await,
        }
    }

    /// The first read brings any local data as far up to date as its consistency requires.
    fn after_first_read(self) -> Self {
        match self {
            Self::Store(store, consistency) => {
                Self::Store(store, store.consistency_after(consistency))
            }
            source => source,
        }
    }
}

pub async fn read_page(
    store: &dyn Store,
    query: &RangeQuery,
    consistency: Consistency,
) -> Result<ReservedRead<Page>, StoreError> {
    read_page_from(PageSource::Store(store, consistency), query).await
}

/// Reads one page. Ordinary keys rarely sort after the parts, so nearly every page comes from one
/// side and one snapshot.
pub async fn read_page_from(
    source: PageSource<'_>,
    query: &RangeQuery,
) -> Result<ReservedRead<Page>, StoreError> {
    let (first, second) = match RemainingSides::of(query) {
        RemainingSides::Neither => return source.read_range(&empty_query()?).await,
        RemainingSides::One(side) => return read_without_messages(source, &side).await,
        RemainingSides::Both { first, second } => (first, second),
    };

    let mut read = read_without_messages(source, &first).await?;
    let is_page_full = read.value.next.is_some();
    if is_page_full {
        return Ok(read);
    }

    let source = source.after_first_read();
    let Some(last_key) = read.value.entries.last().map(|entry| entry.key.clone()) else {
        // The first side has no keys.
        return read_without_messages(source, &second).await;
    };
    if has_no_keys(source, &second).await? {
        return Ok(read);
    }

    // The next page continues after `last_key`, unless entries of the second side are appended.
    read.value.next = Some(last_key);
    let limit = query.limit.clamp(1, PAGE_ENTRIES_MAX).saturating_sub(read.value.entries.len());
    if limit > 0 {
        let more = read_without_messages(source, &RangeQuery { limit, ..second }).await?;
        append_if_memory_allows(&mut read, more);
    }
    Ok(read)
}

async fn read_without_messages(
    source: PageSource<'_>,
    query: &RangeQuery,
) -> Result<ReservedRead<Page>, StoreError> {
    let mut reserved_page = source.read_range(query).await?;
    let removed = remove_messages(&mut reserved_page.value);
    let is_short_of_entries = removed > 0 && reserved_page.value.next.is_some();
    let can_raise_limit = query.limit < PAGE_ENTRIES_MAX;
    if !is_short_of_entries || !can_raise_limit {
        return Ok(reserved_page);
    }

    // Messages have used up part of the limit. A page must be one snapshot, so read it again with
    // the largest limit instead of extending it.
    drop(reserved_page);
    let mut reserved_page =
        source.read_range(&RangeQuery { limit: PAGE_ENTRIES_MAX, ..query.clone() }).await?;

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

async fn has_no_keys(source: PageSource<'_>, query: &RangeQuery) -> Result<bool, StoreError> {
    let probe = RangeQuery { limit: 1, projection: Projection::Header, ..query.clone() };
    let page = source.read_range(&probe).await?.value;
    Ok(page.entries.is_empty() && page.next.is_none())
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

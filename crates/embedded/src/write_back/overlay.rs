//! Merges dirty data into read results while the storage engine rejects writes.

use kvstore_types::{Key, Page, RangeQuery, Timestamp, limits::PAGE_ENTRIES_MAX};

use super::write_set::DirtyKeyOverlay;

/// Updates a page with the dirty changes in its key range.
pub(crate) fn merge_into_page(
    page: &mut Page,
    overlay: &DirtyKeyOverlay,
    scan: &RangeQuery,
    now: Timestamp,
) {
    let is_before = |one: &Key, other: &Key| if scan.reverse { one > other } else { one < other };
    let limit = scan.limit.clamp(1, PAGE_ENTRIES_MAX);
    // Iterate in scan order, so that the loop can stop at the end of the page.
    let changes: Box<dyn Iterator<Item = _>> =
        if scan.reverse { Box::new(overlay.iter().rev()) } else { Box::new(overlay.iter()) };
    for (key, state) in changes {
        let is_within_page = scan.range.contains(key)
            && scan.after.as_ref().is_none_or(|after| is_before(after, key))
            && page.next.as_ref().is_none_or(|next| !is_before(next, key));
        if !is_within_page || !scan.selects(key.as_str()) {
            continue;
        }
        let index = page.entries.partition_point(|entry| is_before(&entry.key, key));
        let exists = page.entries.get(index).is_some_and(|entry| entry.key == *key);
        page.entries.splice(
            index..index + usize::from(exists),
            state.live_entry(key, scan.projection, now),
        );
        if index >= limit && page.entries.len() > limit {
            break;
        }
    }
    if page.entries.len() > limit {
        page.entries.truncate(limit);
        page.next = page.entries.last().map(|entry| entry.key.clone());
    }
}

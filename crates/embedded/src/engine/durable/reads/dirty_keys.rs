//! The dirty keys that a range scan covers. `page.rs` merges them with the stored records.

use std::{collections::BTreeMap, iter::Peekable, sync::Arc};

use kvstore_types::{Key, RangeQuery};

use crate::entry_cache::key_state::CachedKeyState;

/// The latest state of each dirty key, in key order.
pub(super) type DirtyKeyOverlay = BTreeMap<Key, Arc<CachedKeyState>>;

type DirtyEntry<'a> = (&'a Key, &'a Arc<CachedKeyState>);

/// The dirty keys that a scan has not reached yet, in scan order.
pub(super) struct DirtyKeys<'a> {
    remaining: Peekable<Box<dyn Iterator<Item = DirtyEntry<'a>> + 'a>>,
    reverse: bool,
}

impl<'a> DirtyKeys<'a> {
    pub(crate) fn new(scan: &'a RangeQuery, overlay: &'a DirtyKeyOverlay) -> Self {
        let covered = overlay.iter().filter(|(key, _)| covers(scan, key));
        let in_scan_order: Box<dyn Iterator<Item = _>> =
            if scan.reverse { Box::new(covered.rev()) } else { Box::new(covered) };
        Self { remaining: in_scan_order.peekable(), reverse: scan.reverse }
    }

    pub(super) fn take_next(&mut self) -> Option<DirtyEntry<'a>> {
        self.remaining.next()
    }

    /// Takes the next dirty key if the scan reaches it before `stored_key`.
    #[inline]
    pub(super) fn take_if_before(&mut self, stored_key: &[u8]) -> Option<DirtyEntry<'a>> {
        self.remaining.next_if(|(key, _)| is_before(key.as_bytes(), stored_key, self.reverse))
    }

    /// Takes the next dirty key if it is `stored_key`.
    #[inline]
    pub(super) fn take_if_equal(&mut self, stored_key: &[u8]) -> Option<DirtyEntry<'a>> {
        self.remaining.next_if(|(key, _)| key.as_bytes() == stored_key)
    }
}

/// Returns whether a key could be on the page that `scan` asks for.
pub(super) fn covers(scan: &RangeQuery, key: &Key) -> bool {
    if !scan.range.contains(key) {
        return false;
    }
    if let Some(after) = &scan.after
        && !is_before(after.as_bytes(), key.as_bytes(), scan.reverse)
    {
        return false;
    }
    scan.selects(key.as_str())
}

/// Returns whether `one` comes before `other` in the direction of the scan.
fn is_before(one: &[u8], other: &[u8], reverse: bool) -> bool {
    if reverse { one > other } else { one < other }
}

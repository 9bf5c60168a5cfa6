//! The cursors with which HTTP clients page through the elements of a collection. A cursor has one
//! of these forms:
//!
//! - `KEY-COUNT` is the usual form. It has a sort key, such as a score or a stream ID, and the
//!   number of elements with that sort key to skip. Adding or removing elements with other sort
//!   keys therefore does not move the cursor. A list has no sort keys, so its count is a position.
//! - `KEY-TAG` is for a set or hash whose elements are stored in a tree. Its sort keys are unique
//!   insertion counters, so all counts above 0 are equivalent. The count is therefore free to hold
//!   a *tag* that identifies the tree, because another tree has other sort keys for the same
//!   members.
//! - `sCURSOR-TAG` is for a hash with field TTLs. A change of a field's TTL changes its sort key,
//!   so the hash is read in the order of a scan (`paged/scan.rs`), in which no field moves.
//! - `@N` starts at position N, and continues by position.
//!
//! [Positions](super::positions) count from the end at which the read starts. In a reverse read, a
//! cursor with a sort key starts with `r`.
//!
//! For example, a sorted set has the scores 1, 5, 5, 5 and 9. After a page of three elements, the
//! cursor has the sort key of the score 5 and the count 2, so the next page starts at the third 5.

/// The point in a collection at which a page starts.
#[derive(Clone, Copy)]
pub(super) enum ElementCursor {
    Start,
    Position(u64),
    /// `KEY-COUNT` or `KEY-TAG`. In the second form, `skipped` holds the tag.
    SortKey {
        sort_key: u128,
        skipped: u64,
    },
    /// `sCURSOR-TAG`.
    Scan {
        cursor: u64,
        tree_tag: u64,
    },
}

impl ElementCursor {
    /// Returns `None` if the cursor is malformed or is for the other direction.
    pub(super) fn parse(text: Option<&str>, reverse: bool) -> Option<Self> {
        let Some(text) = text else { return Some(Self::Start) };
        if let Some(position) = text.strip_prefix('@') {
            return position.parse().ok().map(Self::Position);
        }

        if let Some(scan) = text.strip_prefix('s')
            && !reverse
        {
            let (cursor, tree_tag) = scan.split_once('-')?;
            let cursor = u64::from_str_radix(cursor, 16).ok()?;
            let tree_tag = u64::from_str_radix(tree_tag, 16).ok()?;
            return Some(Self::Scan { cursor, tree_tag });
        }

        let (sort_key, skipped) = text.strip_prefix(cursor_prefix(reverse))?.split_once('-')?;
        let sort_key = u128::from_str_radix(sort_key, 16).ok()?;
        let skipped = u64::from_str_radix(skipped, 16).ok()?;
        Some(Self::SortKey { sort_key, skipped })
    }
}

pub(super) const fn cursor_prefix(reverse: bool) -> &'static str {
    if reverse { "r" } else { "" }
}

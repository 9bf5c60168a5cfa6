//! A view's state for the parts of paged collections.

use std::sync::OnceLock;

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use kvstore_types::Key;

use crate::collections::{CheckedPages, SplitHeads, TreeId, UnsharedPages};

#[derive(Default)]
pub(crate) struct PartState {
    pub(super) has_paged_heads: bool,
    /// Whether parts were read without a condition, so that their heads must be validated.
    pub(crate) needs_validation: bool,
    /// Whether a large element has been read since the last change to a paged collection.
    pub(crate) has_read_large_element: bool,
    /// The number of reads for which the running job had to wait.
    pub(super) slow_reads: u32,
    /// The part whose absence from memory has interrupted the view on an async worker.
    pub(super) awaited: Option<Key>,
    pub(super) accesses: u32,
    /// Parts that were prefetched or read from a remote store, and their total size.
    pub(super) fetched: (HashMap<Key, Option<Bytes>>, usize),
    /// Includes pending writes, so a rollback clears it.
    pub(crate) pages: CheckedPages,
    pub(crate) unshared_pages: UnsharedPages,
    pub(crate) split_heads: SplitHeads,
    /// The trees that were created in this view, so the store has none of their parts.
    pub(crate) new_trees: HashSet<TreeId>,
    /// A collection of which the view has seen an incomplete commit.
    pub(super) incomplete: OnceLock<Key>,
}

//! The tree pages that a transaction group on a busy key passes on to the next one, if the store is
//! remote. Every change to a tree also changes its head, so they are current if the head still has
//! the same revision. Producers that share a queue on PostgreSQL need this.

use foldhash::HashMap;
use kvstore_types::{Applied, Key, Revision, WriteBatch};

use crate::{
    formats::page::TreePage,
    hidden::part_keys::{TreeId, is_part},
};

/// Pages and their keys, by their tree and number.
pub type CheckedPages = HashMap<(TreeId, u64), (Key, TreePage)>;

/// The pages of a view that has committed.
pub struct CommittedPages {
    pub(crate) pages: CheckedPages,
    /// The keys that the commit wrote, with their new revisions.
    pub(crate) heads: HashMap<Key, Revision>,
}

impl CommittedPages {
    /// Returns `None` if there are no pages.
    pub fn new(pages: CheckedPages, batch: &WriteBatch, applied: &Applied) -> Option<Self> {
        let items = batch.items().iter().zip(&applied.items);
        let heads = items
            .filter(|(item, _)| !is_part(item.key.as_str()))
            .filter_map(|(item, outcome)| Some((item.key.clone(), outcome.header?.revision)));
        (!pages.is_empty()).then(|| Self { pages, heads: heads.collect() })
    }
}

//! The data that is read for a write batch before the batch is queued.

use foldhash::HashMap;
use kvstore_types::{Header, Key, Revision, Value};

/// The stored headers of a batch's keys as of a specific revision.
#[derive(Debug, Clone)]
pub struct PrefetchedHeaders {
    /// The database generation that the headers were read from. Installing a snapshot starts a new
    /// generation.
    pub generation: u64,
    /// `headers` reflects all changes up to this revision, and possibly later ones.
    pub as_of: Revision,
    /// The stored header of each item's key, including expired entries.
    pub headers: Vec<Option<Header>>,
    /// The current values of the keys that the batch patches. Each value carries a reservation for
    /// the memory that applying its patch needs, and releases it on drop.
    pub values: HashMap<Key, Value>,
}

/// A prefetch that still lacks the headers that need a lookup in the storage engine.
#[derive(Debug)]
pub struct PartialPrefetch {
    pub(crate) known: PrefetchedHeaders,
    missing_keys: Vec<Key>,
    /// The index of the item that each missing key belongs to.
    missing_items: Vec<usize>,
}

impl PartialPrefetch {
    /// `missing` has the key and the index of each item whose header `known` lacks.
    pub(crate) fn new(known: PrefetchedHeaders, mut missing: Vec<(&Key, usize)>) -> Self {
        // Neighboring keys share blocks, so they should be in the same lookup.
        missing.sort_unstable();

        let missing = missing.into_iter().map(|(key, index)| (key.clone(), index));
        let (missing_keys, missing_items) = missing.unzip();
        Self { known, missing_keys, missing_items }
    }

    /// Returns the keys whose headers must be passed to [`Self::complete`], in that order.
    pub(crate) fn take_missing_keys(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.missing_keys)
    }

    pub(crate) fn complete(
        mut self,
        found: impl IntoIterator<Item = Option<Header>>,
    ) -> PrefetchedHeaders {
        let mut found = found.into_iter();
        for index in self.missing_items {
            let header = self.known.headers.get_mut(index).expect("each item has a header");
            *header = found.next().expect("each missing key was looked up");
        }
        self.known
    }
}

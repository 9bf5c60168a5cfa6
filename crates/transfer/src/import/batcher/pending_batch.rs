//! Holds the batch that is being built, and keeps only the latest item for each key.

use foldhash::{HashMap, HashMapExt};
use kvstore_client::EncodedItems;
use kvstore_types::Key;

use crate::{
    import::record::append::AppendRequest,
    limits::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX, IMPORT_LIBRARIES_BYTES_MAX},
};

pub(super) struct PendingBatch {
    pub(super) items: EncodedItems,
    /// Set if the batch is one append to a collection instead of a list of items.
    pub(super) append: Option<Box<AppendRequest>>,
    pub(super) libraries: Vec<String>,
    /// The input line number of each item or library, or of the append.
    pub(super) lines: Vec<u64>,
    /// The index of each key's item, or `None` if the key's latest line is an append or has
    /// expired. Expired entries still count toward the batch size, so that the batch boundaries
    /// stay the same if more entries have expired by the time the import is resumed.
    pub(super) keys: HashMap<Key, Option<usize>>,
    /// The indexes of the items whose key occurs again later in the batch.
    superseded: Vec<usize>,
    /// The total input size of the lines with these keys.
    pub(super) bytes: usize,
    /// Hashes the input that the batch covers.
    pub(super) hasher: blake3::Hasher,
}

impl PendingBatch {
    pub(super) fn new() -> Self {
        Self {
            items: EncodedItems::default(),
            append: None,
            libraries: Vec::new(),
            lines: Vec::new(),
            keys: HashMap::with_capacity(IMPORT_BATCH_ITEMS_MAX),
            superseded: Vec::new(),
            bytes: 0,
            hasher: blake3::Hasher::new(),
        }
    }

    /// Returns whether a line with this key and size must go into the next batch.
    pub(super) fn is_full(&self, key: &Key, bytes: usize) -> bool {
        let is_new_key = !self.keys.contains_key(key);
        let has_too_many_keys = is_new_key && self.keys.len() >= IMPORT_BATCH_ITEMS_MAX;
        // An empty batch accepts a line of any size.
        let has_too_many_bytes =
            !self.keys.is_empty() && self.bytes + bytes > IMPORT_BATCH_BYTES_MAX;
        has_too_many_keys || has_too_many_bytes || !self.libraries.is_empty()
    }

    /// Adds an item, which supersedes any earlier item for its key in this batch.
    pub(super) fn add_item(&mut self, key: Key, json: &[u8], line: u64) {
        self.record_key(key, Some(self.items.len()));
        self.items.push(json);
        self.lines.push(line);
    }

    /// Makes this batch consist of one line that appends to a collection.
    pub(super) fn set_append(&mut self, request: Box<AppendRequest>, line: u64) {
        self.add_key_without_item(request.key.clone());
        self.lines.push(line);
        self.append = Some(request);
    }

    /// Returns whether a library can join this batch, which must then have only libraries.
    pub(super) fn accepts_library(&self) -> bool {
        !self.libraries.is_empty() && self.bytes <= IMPORT_LIBRARIES_BYTES_MAX
    }

    pub(super) fn add_library(&mut self, code: String, line: u64) {
        self.lines.push(line);
        self.bytes += code.len();
        self.libraries.push(code);
    }

    /// Adds the key of an expired entry or an append, which supersedes any earlier item too.
    pub(super) fn add_key_without_item(&mut self, key: Key) {
        self.record_key(key, None);
    }

    /// Adds the key of a line that changes nothing, because it equals an earlier line.
    pub(super) fn mention_key(&mut self, key: Key) {
        self.keys.entry(key).or_default();
    }

    fn record_key(&mut self, key: Key, item_index: Option<usize>) {
        let earlier_item = self.keys.insert(key, item_index).flatten();
        if let Some(earlier_item) = earlier_item {
            self.superseded.push(earlier_item);
        }
    }

    /// Removes the superseded items and their line numbers. This invalidates the indexes in `keys`,
    /// so the batch must be complete.
    pub(super) fn remove_superseded(&mut self) {
        if self.superseded.is_empty() {
            return;
        }

        self.superseded.sort_unstable();
        let is_kept = |at: usize| self.superseded.binary_search(&at).is_err();
        self.items = self.items.filter(is_kept);

        // `retain` passes no index, but it visits the lines in order.
        let mut indexes = 0..;
        self.lines.retain(|_| indexes.next().is_some_and(is_kept));
    }
}

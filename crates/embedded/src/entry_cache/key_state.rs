//! The state of one key, which the entry cache and the write-back queue share.

use kvstore_types::{Entry, Header, Key, Projection, Timestamp, Value};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedEntry {
    pub(crate) header: Header,
    pub(crate) value: Value,
}

/// The cached state of a key, which is either its entry or the fact that it does not exist.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CachedKeyState {
    /// The key has had this state at least since this log record.
    pub(crate) record: u64,
    /// `None` if the key does not exist.
    pub(crate) entry: Option<CachedEntry>,
}

impl CachedKeyState {
    pub(crate) fn new(record: u64, entry: Option<(Header, Value)>) -> Self {
        Self { record, entry: entry.map(|(header, value)| CachedEntry { header, value }) }
    }

    pub(crate) fn header(&self) -> Option<Header> {
        self.entry.as_ref().map(|cached| cached.header)
    }

    pub(crate) fn value_len(&self) -> usize {
        self.entry.as_ref().map_or(0, |cached| cached.value.len())
    }

    /// Returns the entry, or `None` if it was deleted or has expired.
    #[inline(always)]
    pub(crate) fn live_entry(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
    ) -> Option<Entry> {
        let cached = self.entry.as_ref().filter(|cached| cached.header.is_live(now))?;
        Some(Entry {
            key: key.clone(),
            header: cached.header,
            media_type: cached.value.media_type.clone(),
            value: (projection == Projection::Full).then(|| cached.value.bytes.clone()),
        })
    }
}

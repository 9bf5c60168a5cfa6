//! The state of one key, which the entry cache and the write-back queue share.

use kvstore_types::{Entry, Header, Key, Projection, Timestamp, Value, ValueParts};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedEntry {
    pub(crate) header: Header,
    pub(crate) value: Value,
}

/// The cached state of a key, which is either its entry or the fact that it does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CachedKeyState {
    /// The key has had this state at least since this log record.
    pub(crate) record: u64,
    /// `None` if the key does not exist.
    pub(crate) entry: Option<CachedEntry>,
}

/// What the cache knows about the header of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CachedHeader {
    /// The key has an entry, which may have expired.
    Present(Header),
    /// The key is known not to exist.
    Absent,
    /// The caller must look up the key in the storage engine.
    Unknown,
}

impl CachedHeader {
    /// Converts the header of a cached state, which is `None` if the key does not exist.
    #[inline]
    pub(super) fn known(header: Option<Header>) -> Self {
        header.map_or(Self::Absent, Self::Present)
    }

    #[inline]
    pub(super) const fn is_known(self) -> bool {
        !matches!(self, Self::Unknown)
    }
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

    /// Returns the bytes of the value, which are empty if the key does not exist.
    pub(crate) fn value_bytes(&self) -> &[u8] {
        self.entry.as_ref().map_or(&[], |cached| &cached.value.bytes)
    }

    /// Returns the entry, or `None` if it was deleted or has expired.
    #[inline(always)]
    pub(crate) fn into_live_entry(
        self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
    ) -> Option<Entry> {
        let CachedEntry { header, value } = self.entry.filter(|entry| entry.header.is_live(now))?;
        let ValueParts { bytes, media_type } = value.into_parts();
        let value = (projection == Projection::Full).then_some(bytes);
        Some(Entry { key: key.clone(), header, media_type, value })
    }
}

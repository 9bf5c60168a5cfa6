//! A key's value and its expiry, as a transaction sees them.

use bytes::Bytes;
use kvstore_types::{Entry, MediaType, Ttl};

/// A value and its expiry, as a transaction sees them.
#[derive(Debug, Clone, Default)]
pub struct TransactionValue {
    pub bytes: Bytes,
    /// The media type. If it is JSON but the bytes are not valid JSON, the value is stored without
    /// a media type.
    pub media_type: Option<MediaType>,
    /// The expiry, if any.
    pub ttl: Option<Ttl>,
}

impl TransactionValue {
    #[must_use]
    #[inline]
    pub fn is_json(&self) -> bool {
        self.media_type.as_ref().is_some_and(MediaType::is_json)
    }

    /// Returns whether this is a JSON object, which commands see as a hash.
    #[must_use]
    #[inline]
    pub fn is_document(&self) -> bool {
        self.is_json() && self.bytes.trim_ascii_start().starts_with(b"{")
    }

    pub(crate) fn from_entry(entry: &Entry) -> Self {
        Self {
            bytes: entry.value.clone().unwrap_or_default(),
            media_type: entry.media_type.clone(),
            ttl: entry.header.expires_at.map(Ttl::until),
        }
    }
}

/// Whether and when a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyExpiry {
    NoKey,
    Never,
    Expires(Ttl),
}

impl KeyExpiry {
    /// Returns the TTL with which a write keeps this expiry.
    #[must_use]
    pub const fn ttl(self) -> Option<Ttl> {
        match self {
            Self::Expires(ttl) => Some(ttl),
            Self::NoKey | Self::Never => None,
        }
    }
}

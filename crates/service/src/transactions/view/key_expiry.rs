//! The expiry of a key, as a transaction sees it.

use kvstore_types::Ttl;

/// Whether and when a key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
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

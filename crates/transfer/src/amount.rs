//! The completed and total amounts of work that progress reporting displays.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// The amount of work completed so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProgressAmount {
    /// The number of items, in the unit given by [`ProgressUnit`].
    pub entries: u64,
    pub bytes: u64,
}

/// The unit that is counted in addition to bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressUnit {
    Entries,
    Records,
    BytesOnly,
}

impl ProgressUnit {
    pub const fn name(self) -> Option<&'static str> {
        match self {
            Self::Entries => Some("entries"),
            Self::Records => Some("records"),
            Self::BytesOnly => None,
        }
    }
}

/// The total amount of work, if known. It is used to estimate the remaining time.
#[derive(Debug, Clone)]
pub enum ProgressTotal {
    Bytes(u64),
    /// The approximate number of keys in the source, and the number processed so far.
    Keys {
        estimate: u64,
        seen: Arc<AtomicU64>,
    },
    Items(u64),
    Unknown,
}

impl ProgressTotal {
    /// Returns the completed and total number of bytes, keys or items.
    pub fn completed_and_total(&self, amount: ProgressAmount) -> Option<(u64, u64)> {
        match self {
            Self::Bytes(bytes) => Some((amount.bytes, *bytes)),
            // Cap the count, because the source may have grown or returned a key twice.
            Self::Keys { estimate, seen } => {
                Some((seen.load(Ordering::Relaxed).min(*estimate), *estimate))
            }
            Self::Items(items) => Some((amount.entries, (*items).max(amount.entries))),
            Self::Unknown => None,
        }
    }
}

//! Amounts for progress: what is done, and what there is to do.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// What was moved so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProgressAmount {
    /// Entries, or whatever [`Items`] says.
    pub entries: u64,
    pub bytes: u64,
}

/// What is counted beside bytes.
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

/// How much there is to move, as far as that is known: the time left is told from it.
#[derive(Debug, Clone)]
pub enum ProgressTotal {
    Bytes(u64),
    /// As many keys as the source counted when it was asked, and how many of them were looked at.
    Keys {
        estimate: u64,
        seen: Arc<AtomicU64>,
    },
    Items(u64),
    Unknown,
}

impl ProgressTotal {
    /// How many bytes, keys or items are done, and how many there are.
    pub fn completed_and_total(&self, amount: ProgressAmount) -> Option<(u64, u64)> {
        match self {
            Self::Bytes(bytes) => Some((amount.bytes, *bytes)),
            // The source may have grown, or have given a key twice.
            Self::Keys { estimate, seen } => {
                Some((seen.load(Ordering::Relaxed).min(*estimate), *estimate))
            }
            Self::Items(items) => Some((amount.entries, (*items).max(amount.entries))),
            Self::Unknown => None,
        }
    }
}

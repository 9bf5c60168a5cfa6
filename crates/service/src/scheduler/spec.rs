//! What a caller declares about a transaction before it runs: its keys, its cost and its limits.

use std::{sync::Arc, time::Instant};

use kvstore_structures::Caller;
use kvstore_types::{Key, Projection};
use smallvec::SmallVec;

pub type DeclaredKeys = SmallVec<(Key, ReadRequirement), 2>;

/// How much of an entry must be read before a transaction runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadRequirement {
    /// The transaction only overwrites or deletes the key.
    Nothing,
    /// The transaction needs the key's existence, media type or expiry.
    Header,
    /// The transaction returns or stores the value without parsing it.
    Bytes,
    /// The transaction may parse the value.
    Value,
}

impl ReadRequirement {
    /// Returns the read that satisfies this requirement, if one is needed.
    pub(crate) const fn projection(self) -> Option<Projection> {
        match self {
            Self::Nothing => None,
            Self::Header => Some(Projection::Header),
            Self::Bytes | Self::Value => Some(Projection::Full),
        }
    }
}

/// The properties of a transaction that are known before it runs.
#[derive(Debug)]
pub struct TransactionSpec {
    /// The session's caller.
    pub caller: Arc<Caller>,
    /// The *declared* keys, which are locked and read before the transaction runs.
    pub keys: DeclaredKeys,
    /// An estimate of the work, as a number of small operations. See `TransactionView::is_heavy`.
    pub steps: usize,
    /// Whether the transaction may be slow, list keys, or use undeclared keys. If so, it must fail
    /// once `TransactionView::time_limit` has passed.
    pub may_block: bool,
    /// Whether the transaction calls Redis functions. The digest of their libraries is then read
    /// together with the keys, but it is not locked.
    pub calls_functions: bool,
    /// Whether the transaction runs scripts, whose undeclared keys are worth guessing. See
    /// `TransactionView::may_guess`, which concerns all transactions that share a view with it.
    pub runs_scripts: bool,
    /// The maximum number of retries after conflicts on keys that the transaction used.
    pub retries: u32,
    /// Whether the transaction has several unrelated writes, of which a nearly full disk might
    /// accept only some. It then fails as a whole, so that the caller can submit them separately.
    pub is_divisible: bool,
    /// Whether the transaction has several independent operations, which may be reads or writes. It
    /// then fails instead of reading many large values, so that the caller can split it.
    pub is_pipeline: bool,
    /// The deadline for waiting for locks, threads and retries. By default it is set on first use,
    /// so that transactions that run together read the clock only once.
    pub deadline: Option<Instant>,
}

impl TransactionSpec {
    /// Describes one atomic operation that may block, and is retried until its deadline.
    pub(crate) fn new(caller: Arc<Caller>, keys: impl IntoIterator<Item = Key>) -> Self {
        Self {
            caller,
            keys: keys.into_iter().map(|key| (key, ReadRequirement::Value)).collect(),
            steps: 1,
            may_block: true,
            calls_functions: false,
            runs_scripts: false,
            retries: u32::MAX,
            is_divisible: false,
            is_pipeline: false,
            deadline: None,
        }
    }
}

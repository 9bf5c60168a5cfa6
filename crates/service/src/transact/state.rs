//! The state that all transactions of a node share.

use std::sync::Mutex;

use super::{job::TransactionJob, key_locks::KeyLocks, threads::ThreadPools};

#[derive(Default)]
pub(crate) struct TransactionState {
    pub(super) locks: KeyLocks<TransactionJob>,
    pub(super) threads: ThreadPools,
    /// Jobs that hold their locks and will start together.
    pub(super) arrivals: Mutex<Vec<TransactionJob>>,
}

//! Defines `StoreKeyLock`, with which the nodes of one database take turns on a busy key.

use kvstore_types::Key;

/// Makes the writes of other nodes to some keys wait, until it is dropped or a short time has passed
/// (C38). It only provides fairness, so a write that depends on the keys still needs its conditions.
pub trait StoreKeyLock: Send + Sync {
    /// Returns whether the lock includes this key and has not timed out.
    fn covers(&self, key: &Key) -> bool;
}

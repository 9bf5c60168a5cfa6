//! Defines the *turn*, which keeps a node from losing every conflict on a busy key.

use kvstore_types::Key;

/// The keys of work that has conflicted. Each store decides which of them its turn includes.
#[derive(Debug, Clone, Copy)]
pub struct BusyKeys<'a> {
    /// The keys that other writers have changed, starting with the latest conflict.
    pub changed: &'a [Key],
    /// All keys that the work uses, or none if it only reads.
    pub of_write: &'a [Key],
}

/// Makes the writes of other nodes to some keys wait, until it is dropped or a short time has passed
/// (C38). It only provides fairness, so a write that depends on the keys still needs its conditions.
pub trait KeyTurn: Send + Sync {
    /// Returns whether the turn includes this key and has not timed out.
    fn covers(&self, key: &Key) -> bool;
}

//! Lets a busy key take part in every commit.
//!
//! The next write of a busy key can only be computed once the previous one has its outcome. By then,
//! a store would already have started its next commit for other keys. A writer therefore announces
//! that a batch [has a successor](crate::WriteBatch::with_successor). The store puts a hold into
//! that batch when it commits it, and the writer passes the hold on to the successor. The store
//! releases the hold when the successor is queued.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

/// Asks a store to postpone its next commit until all clones of this value are dropped. The store
/// limits the wait, and may ignore it. No outcome depends on a hold.
///
/// This type is a detail of the server, and is not part of the stable API.
#[doc(hidden)]
#[derive(Clone)]
#[non_exhaustive]
pub struct CommitHold {
    _guard: Arc<Mutex<dyn Send>>,
}

impl CommitHold {
    /// Creates a hold that drops `guard` when it is released.
    pub fn new(guard: impl Send + 'static) -> Self {
        Self { _guard: Arc::new(Mutex::new(guard)) }
    }
}

impl fmt::Debug for CommitHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CommitHold")
    }
}

/// The hold in a batch that has a successor. It is not part of the batch's contents, so it is neither
/// cloned nor compared.
#[derive(Debug, Default)]
pub(crate) struct HoldSlot(Option<Box<Mutex<Option<CommitHold>>>>);

impl HoldSlot {
    pub(crate) fn new(hold: Option<CommitHold>) -> Self {
        Self(Some(Box::new(Mutex::new(hold))))
    }

    pub(crate) const fn exists(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn replace(&self, hold: Option<CommitHold>) -> Option<CommitHold> {
        let mut slot = self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut slot, hold)
    }
}

impl Clone for HoldSlot {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for HoldSlot {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for HoldSlot {}

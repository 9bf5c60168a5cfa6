//! The forwarded requests that the leader has promised never to commit.
//!
//! A forwarded request carries a `ForwardId`, which consists of a term, a sender and a sequence
//! number. A sender [revokes](crate::writes) all of its requests up to a sequence number.

use std::collections::HashMap;

use kvstore_types::ForwardId;
use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct Revocations {
    /// The last revoked sequence number, by term and sender.
    last_revoked: Mutex<HashMap<(u64, u64), u64>>,
}

impl Revocations {
    /// Revokes the sender's requests up to `last`.
    pub(super) fn add(&self, last: ForwardId) {
        let mut last_revoked = self.last_revoked.lock();
        // Earlier terms can be forgotten, because the leader rejects all of their requests.
        last_revoked.retain(|(term, _), _| *term == last.term);

        let sequence = last_revoked.entry((last.term, last.sender)).or_default();
        *sequence = last.sequence.max(*sequence);
    }

    pub(super) fn contains(&self, id: &ForwardId) -> bool {
        let last_revoked = self.last_revoked.lock();
        last_revoked.get(&(id.term, id.sender)).is_some_and(|last| id.sequence <= *last)
    }
}

//! `Contacts`: the other members' last answers to polls. Health reads these, and never waits for another node.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::node_status::NodeStatus;

/// A member's last answer.
pub(crate) struct Contact {
    pub(crate) at: Instant,
    pub(crate) round_trip: Duration,
    pub(crate) node: NodeStatus,
}

#[derive(Default)]
pub(crate) struct Contacts {
    last: Mutex<HashMap<u64, Arc<Contact>>>,
    /// The answers of the last round.
    round: Mutex<Vec<Arc<Contact>>>,
    /// The most entries that a member had applied, in the round before the last and in the last.
    max_applied: Mutex<Option<[u64; 2]>>,
}

impl Contacts {
    pub(crate) fn record(&self, contact: &Arc<Contact>) {
        self.last.lock().insert(contact.node.id, Arc::clone(contact));
    }

    /// Notes the answers of a round, and the most entries that a member has applied.
    pub(crate) fn end_round(&self, replies: Vec<Arc<Contact>>, max_applied: u64) {
        *self.round.lock() = replies;
        let mut rounds = self.max_applied.lock();
        *rounds = Some([rounds.map_or(max_applied, |[_, last]| last), max_applied]);
    }

    pub(crate) fn last(&self, id: u64) -> Option<Arc<Contact>> {
        self.last.lock().get(&id).cloned()
    }

    pub(crate) fn last_round(&self) -> Vec<Arc<Contact>> {
        self.round.lock().clone()
    }

    /// How far a node is behind what was applied a round ago. Entries in flight do not count, so a sound node has 0 under load too.
    pub(crate) fn lag(&self, applied: u64) -> Option<u64> {
        self.max_applied.lock().map(|[earlier, _]| earlier.saturating_sub(applied))
    }
}

//! `Contacts`: the other members' last answers to polls. Health reads these, and never waits for another node.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::introduction::Introduction;

/// A member's last answer.
pub(crate) struct Contact {
    pub(crate) at: Instant,
    pub(crate) round_trip: Duration,
    pub(crate) node: Introduction,
}

#[derive(Default)]
pub(crate) struct Contacts {
    last: Mutex<HashMap<u64, Arc<Contact>>>,
    /// The answers of the last round.
    round: Mutex<Vec<Arc<Contact>>>,
    /// The most entries that a member had applied, in the round before the last and in the last.
    furthest: Mutex<Option<[u64; 2]>>,
}

impl Contacts {
    pub(crate) fn note(&self, contact: &Arc<Contact>) {
        self.last.lock().insert(contact.node.id, Arc::clone(contact));
    }

    /// Notes the answers of a round, and the most entries that a member has applied.
    pub(crate) fn end_round(&self, answers: Vec<Arc<Contact>>, furthest: u64) {
        *self.round.lock() = answers;
        let mut rounds = self.furthest.lock();
        *rounds = Some([rounds.map_or(furthest, |[_, last]| last), furthest]);
    }

    pub(crate) fn last(&self, id: u64) -> Option<Arc<Contact>> {
        self.last.lock().get(&id).cloned()
    }

    pub(crate) fn last_round(&self) -> Vec<Arc<Contact>> {
        self.round.lock().clone()
    }

    /// How far a node is behind what was applied a round ago. Entries in flight do not count, so a sound node has 0 under load too.
    pub(crate) fn lag(&self, applied: u64) -> Option<u64> {
        self.furthest.lock().map(|[earlier, _]| earlier.saturating_sub(applied))
    }
}

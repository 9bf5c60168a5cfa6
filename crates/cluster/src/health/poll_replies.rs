//! Caches the latest poll replies from the other members. Health checks read this cache, so they
//! never wait for another node.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::transport::node_status::NodeStatus;

/// A member's reply to a poll.
pub(crate) struct PollReply {
    pub(crate) at: Instant,
    pub(crate) round_trip: Duration,
    pub(crate) node: NodeStatus,
}

/// Only the [`Poller`](super::poller::Poller) changes this cache.
#[derive(Default)]
pub(crate) struct PollReplies {
    last: Mutex<HashMap<u64, Arc<PollReply>>>,
    /// The replies from the most recent round of polls.
    round: Mutex<Vec<Arc<PollReply>>>,
    /// `None` until the first round has ended.
    max_applied: Mutex<Option<MaxApplied>>,
}

/// The highest applied entry count of any member, in the last two rounds.
#[derive(Clone, Copy)]
struct MaxApplied {
    previous: u64,
    latest: u64,
}

impl PollReplies {
    pub(super) fn record(&self, reply: &Arc<PollReply>) {
        self.last.lock().insert(reply.node.id, Arc::clone(reply));
    }

    /// Records the replies from a round of polls and the highest applied entry count of any member.
    pub(super) fn end_round(&self, replies: Vec<Arc<PollReply>>, max_applied: u64) {
        *self.round.lock() = replies;

        let mut rounds = self.max_applied.lock();
        let previous = rounds.map_or(max_applied, |rounds| rounds.latest);
        *rounds = Some(MaxApplied { previous, latest: max_applied });
    }

    pub(crate) fn last(&self, id: u64) -> Option<Arc<PollReply>> {
        self.last.lock().get(&id).cloned()
    }

    pub(crate) fn last_round(&self) -> Vec<Arc<PollReply>> {
        self.round.lock().clone()
    }

    /// Returns how far `applied` is behind the highest count from the previous round. A healthy
    /// node has had time to apply those entries, so its lag is 0 even under load. The count from
    /// the latest round would include entries that are still in flight.
    pub(crate) fn lag(&self, applied: u64) -> Option<u64> {
        self.max_applied.lock().map(|rounds| rounds.previous.saturating_sub(applied))
    }
}

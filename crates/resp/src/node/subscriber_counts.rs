//! Counts the subscribers of a whole cluster. Each node announces the changes of its own counts, so
//! that `PUBLISH` and `PUBSUB` never wait for another node. A node that has missed an announcement
//! asks for a complete one.
//!
//! ```text
//! announcement   sender, number, whether it is complete, then each topic's kind, name and count
//! ```

use std::{
    collections::{HashMap, HashSet},
    time::Instant,
};

use bytes::Bytes;
use kvstore_service::{Budget, Service};
use kvstore_structures::Audience;
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::timeout};

use crate::{
    limits::{ANNOUNCEMENT_INTERVAL, ANNOUNCEMENT_LIFETIME},
    node::peer_message::SUBSCRIBERS,
};

/// The approximate memory of a count in addition to its name.
const COUNT_BYTES: u64 = 128;

/// The kind of a subscription. The numbers are sent to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SubscriptionKind {
    Channel = 0,
    /// A channel of `SSUBSCRIBE`, which receives the messages of `SPUBLISH`.
    ShardChannel = 1,
    Pattern = 2,
}

impl SubscriptionKind {
    pub(crate) fn is_in(self, audience: Audience) -> bool {
        match audience {
            Audience::Ordinary => self != Self::ShardChannel,
            Audience::Sharded => self == Self::ShardChannel,
            Audience::All => true,
        }
    }
}

/// A channel or a pattern, as its kind and its name.
type Topic = (SubscriptionKind, Bytes);

#[derive(Default)]
pub(crate) struct SubscriberCounts {
    local: Mutex<LocalCounts>,
    /// The number of changes to the local counts.
    changes: watch::Sender<u64>,
    /// The number of those changes that the other nodes have received.
    announced: watch::Sender<u64>,
    /// The counts of the other nodes, by the random sender ID in their announcements.
    remote: Mutex<HashMap<u64, RemoteCounts>>,
}

#[derive(Default)]
struct LocalCounts {
    counts: HashMap<Topic, usize>,
    /// The topics whose counts have changed since the last announcement.
    changed: HashSet<Topic>,
}

struct RemoteCounts {
    /// The sequence number of the node's last announcement.
    number: u64,
    received_at: Instant,
    /// The number of subscribers by name. The array's index is the number of a `SubscriptionKind`.
    by_kind: [HashMap<Bytes, usize>; 3],
}

/// What a node has done with an announcement.
#[derive(PartialEq, Eq)]
pub(crate) enum AnnouncementOutcome {
    Applied,
    /// The node has missed an earlier announcement or lacks memory, so it needs all counts again.
    NeedsComplete,
}

impl SubscriberCounts {
    pub(crate) fn set_local(&self, topic: Topic, count: usize) {
        let mut local = self.local.lock();
        if count == 0 {
            local.counts.remove(&topic);
        } else {
            local.counts.insert(topic.clone(), count);
        }

        local.changed.insert(topic);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Waits until the nodes that respond have this node's current counts.
    pub(crate) async fn wait_until_announced(&self) {
        let changes = *self.changes.borrow();
        let mut announced = self.announced.subscribe();
        let caught_up = announced.wait_for(|announced| *announced >= changes);
        let _ = timeout(ANNOUNCEMENT_LIFETIME, caught_up).await;
    }

    pub(crate) fn remote_count(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        self.remote().values().filter_map(|node| node.by_kind.get(kind as usize)?.get(name)).sum()
    }

    pub(crate) fn remote_names(&self, kind: SubscriptionKind) -> HashSet<Bytes> {
        let remote = self.remote();
        let counts = remote.values().filter_map(|node| node.by_kind.get(kind as usize));
        counts.flat_map(HashMap::keys).cloned().collect()
    }

    /// Announces this node's counts indefinitely.
    pub(crate) async fn announce(&self, service: &Service) {
        let sender = rand::random();
        let mut changes = self.changes.subscribe();
        let mut is_complete = true;

        for number in 0..=u64::MAX {
            let included_changes = *changes.borrow_and_update();
            let responses = service.broadcast(self.announcement(sender, number, is_complete)).await;

            // A requested complete announcement is sent at once. Two complete ones never follow
            // each other, so a node that keeps asking causes no busy loop.
            if !is_complete
                && responses.iter().any(|response| requests_complete_announcement(response))
            {
                is_complete = true;
                continue;
            }

            is_complete = false;
            self.announced.send_replace(included_changes);
            let _ = timeout(ANNOUNCEMENT_INTERVAL, changes.changed()).await;
        }
    }

    /// Applies the announcement of another node.
    pub(crate) fn receive(
        &self,
        mut body: &[u8],
        budget: &Budget,
    ) -> Result<AnnouncementOutcome, DecodeError> {
        let sender = body.take_varint()?;
        let number = body.take_varint()?;
        let is_complete = body.take_u8()? != 0;

        let mut remote = self.remote();
        if is_complete {
            let empty =
                RemoteCounts { number, received_at: Instant::now(), by_kind: Default::default() };
            remote.insert(sender, empty);
        }
        let Some(node) = remote.get_mut(&sender) else {
            return Ok(AnnouncementOutcome::NeedsComplete);
        };
        let has_missed_announcement = !is_complete && node.number + 1 != number;
        if has_missed_announcement {
            return Ok(AnnouncementOutcome::NeedsComplete);
        }

        let fits_budget = node.update(body, budget)?;
        if !fits_budget {
            remote.remove(&sender);
            return Ok(AnnouncementOutcome::NeedsComplete);
        }

        node.number = number;
        node.received_at = Instant::now();
        Ok(AnnouncementOutcome::Applied)
    }

    fn announcement(&self, sender: u64, number: u64, is_complete: bool) -> Bytes {
        let mut out = vec![SUBSCRIBERS];
        out.put_varint(sender);
        out.put_varint(number);
        out.push(is_complete.into());

        let mut local = self.local.lock();
        let mut topics = std::mem::take(&mut local.changed);
        if is_complete {
            topics = local.counts.keys().cloned().collect();
        }

        for topic @ (kind, name) in &topics {
            out.push(*kind as u8);
            out.put_bytes(name);
            // A topic that has lost its last subscriber has no entry.
            out.put_varint(local.counts.get(topic).map_or(0, |count| *count as u64));
        }
        out.into()
    }

    /// Locks the other nodes' counts, after removing those of nodes that have stopped announcing.
    fn remote(&self) -> MutexGuard<'_, HashMap<u64, RemoteCounts>> {
        let mut remote = self.remote.lock();
        remote.retain(|_, node| node.received_at.elapsed() < ANNOUNCEMENT_LIFETIME);
        remote
    }
}

impl RemoteCounts {
    /// Applies the counts of an announcement. Returns `false` if they do not fit into the budget.
    fn update(&mut self, mut encoded: &[u8], budget: &Budget) -> Result<bool, DecodeError> {
        while !encoded.is_empty() {
            let kind = usize::from(encoded.take_u8()?);
            let counts = self.by_kind.get_mut(kind).ok_or(DecodeError::OutOfRange)?;
            let name = encoded.take_bytes()?;
            let count = encoded.take_varint()? as usize;

            counts.remove(name);
            if count > 0 {
                let Some(reservation) = budget.reserve(name.len() as u64 + COUNT_BYTES) else {
                    return Ok(false);
                };
                counts.insert(reservation.attach(Bytes::copy_from_slice(name)), count);
            }
        }
        Ok(true)
    }
}

/// Returns whether a node asks for all counts again. A node that has applied an announcement sends
/// an empty response.
const fn requests_complete_announcement(response: &[u8]) -> bool {
    !response.is_empty()
}

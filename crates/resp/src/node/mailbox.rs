//! The queue of messages waiting to be sent to one connection, and the limits at which a slow
//! subscriber is disconnected. Messages are added in the rounds of the delivery task
//! (`channels/delivery_task.rs`).
//!
//! A subscription's messages must follow its confirmation. That confirmation can be delayed by
//! [barriers](crate::connection). Until the connection has passed those barriers, the
//! subscription's messages are *held back*, and so is everything after them in the queue.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use kvstore_net::{ConnectionState, DropReason};
use kvstore_service::{Budget, Reservation};
use kvstore_types::keep_alive;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    limits::MAILBOX_BYTES_MAX,
    node::{
        memory_meter::MemoryMeter, metrics::OUTPUT_LIMIT_DISCONNECTS,
        subscriber_counts::SubscriptionKind,
    },
    protocol::reply::Reply,
};

/// The memory that a message uses in addition to its channel name and payload.
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 160;
/// The memory charged for one queue entry. It is twice the entry's size, because the queue doubles
/// when it grows.
const ENTRY_BYTES: usize = 2 * size_of::<MailboxEntry>();
/// The number of entries for which an empty queue keeps its capacity.
const EMPTY_QUEUE_CAPACITY: usize = 16;

/// A message, shared by all of its receivers.
pub(crate) struct PubSubMessage {
    pub(crate) channel: Bytes,
    pub(crate) payload: Bytes,
    pub(crate) reservation: Reservation,
}

/// A message with the subscription that it matched.
struct MailboxEntry {
    route: Arc<MessageRoute>,
    message: Arc<PubSubMessage>,
}

impl MailboxEntry {
    /// Returns whether the confirmation of the subscription has yet to be sent.
    fn is_held_back(&self, passed_barriers: u64) -> bool {
        self.route.barriers > passed_barriers
    }
}

/// The subscription through which a message arrives.
pub(crate) struct MessageRoute {
    pub(crate) kind: SubscriptionKind,
    pub(crate) name: Bytes,
    /// The number of the connection's barriers (`connection/subscriber/barriers.rs`) that precede the
    /// subscription's confirmation. Its messages are held back until all of them have been passed.
    pub(crate) barriers: u64,
    pub(crate) is_cancelled: AtomicBool,
}

/// Indicates that a subscriber has missed a message. The subscriber is disconnected so that it
/// notices the loss.
pub(crate) struct MissedMessage;

pub(crate) struct Mailbox {
    queue: Mutex<MessageQueue>,
    pub(crate) budget: Budget,
    connection: Arc<ConnectionState>,
    pub(crate) wakeup: Notify,
}

#[derive(Default)]
struct MessageQueue {
    entries: VecDeque<MailboxEntry>,
    meter: MemoryMeter,
    bytes: u64,
    /// The delivery round of the newest message.
    round: u64,
    has_missed_message: bool,
}

impl Mailbox {
    pub(crate) fn new(budget: Budget, connection: Arc<ConnectionState>) -> Self {
        Self { queue: Mutex::default(), budget, connection, wakeup: Notify::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.lock().entries.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.queue.lock().bytes
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.queue.lock().has_missed_message
    }

    /// Returns the next message, unless it must wait for the confirmation of its subscription.
    pub(crate) fn take(&self, passed_barriers: u64) -> Result<Option<Reply>, MissedMessage> {
        let mut queue = self.queue.lock();
        let Some(MailboxEntry { route, message }) =
            queue.entries.pop_front_if(|entry| !entry.is_held_back(passed_barriers))
        else {
            return if queue.has_missed_message { Err(MissedMessage) } else { Ok(None) };
        };

        queue.bytes -= message.reservation.bytes();
        if queue.entries.is_empty() {
            queue.entries.shrink_to(EMPTY_QUEUE_CAPACITY);
        }
        let entries_bytes = queue.entries.len() * ENTRY_BYTES;
        queue.meter.release_to(entries_bytes);

        Ok(Some(message_reply(&route, message)))
    }

    /// Moves the last messages of canceled subscriptions ahead of any that are held back, because
    /// they must be sent before the reply to `UNSUBSCRIBE`.
    ///
    /// For example, a client sends `UNSUBSCRIBE a` and then `SUBSCRIBE b`. A message of `b` waits
    /// for the barrier of the first command, so the queue `[b, a]` must become `[a, b]`.
    pub(crate) fn release_cancelled(&self, passed_barriers: u64) {
        let entries = &mut self.queue.lock().entries;
        let first_held = entries.iter().position(|entry| entry.is_held_back(passed_barriers));
        let Some(first_held) = first_held else { return };

        // `false` sorts first, and the stable sort keeps each subscription's messages in order.
        let (_, held) = entries.make_contiguous().split_at_mut(first_held);
        held.sort_by_key(|entry| !entry.route.is_cancelled.load(Ordering::Relaxed));
    }

    /// Adds a message, unless its subscription is canceled. That flag is read under the queue's
    /// lock, so no message can arrive after the connection has set it and emptied the queue.
    ///
    /// The connection may get no chance to send while one delivery round adds its messages, so the
    /// size of the queue is only checked at the start of a round.
    pub(crate) fn put(&self, route: Arc<MessageRoute>, message: Arc<PubSubMessage>, round: u64) {
        let mut queue = self.queue.lock();
        if queue.has_missed_message || route.is_cancelled.load(Ordering::Relaxed) {
            return;
        }

        let limit = MAILBOX_BYTES_MAX.min(self.budget.limit() / 2);
        let starts_round = queue.round != round;
        let is_slow = starts_round && queue.bytes >= limit;
        queue.round = round;

        if is_slow || queue.meter.add(&self.budget, ENTRY_BYTES).is_err() {
            drop(queue);
            return self.fail(DropReason::SubscriberBacklog);
        }

        queue.bytes += message.reservation.bytes();
        queue.entries.push_back(MailboxEntry { route, message });
        self.wakeup.notify_one();
    }

    /// Like [`Self::close`], and reports the reason.
    pub(crate) fn fail(&self, reason: DropReason) {
        if reason == DropReason::SubscriberBacklog && !self.has_failed() {
            OUTPUT_LIMIT_DISCONNECTS.fetch_add(1, Ordering::Relaxed);
        }

        self.connection.report_drop(reason);
        self.close();
    }

    /// Drops all messages and makes the connection close.
    pub(crate) fn close(&self) {
        *self.queue.lock() = MessageQueue { has_missed_message: true, ..MessageQueue::default() };
        self.wakeup.notify_one();
    }
}

fn message_reply(route: &MessageRoute, message: Arc<PubSubMessage>) -> Reply {
    let channel = Reply::Bulk(message.channel.clone());
    // The payload keeps the message's reservation until it is sent.
    let payload = Reply::Bulk(keep_alive(message.payload.clone(), message));

    Reply::Push(match route.kind {
        SubscriptionKind::Channel => vec![Reply::bulk("message"), channel, payload],
        SubscriptionKind::ShardChannel => vec![Reply::bulk("smessage"), channel, payload],
        SubscriptionKind::Pattern => {
            vec![Reply::bulk("pmessage"), Reply::Bulk(route.name.clone()), channel, payload]
        }
    })
}

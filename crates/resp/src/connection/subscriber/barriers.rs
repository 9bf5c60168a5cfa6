//! Keeps a subscriber's replies in order with its messages, without delaying its next command.
//!
//! The reply to `PING` or `UNSUBSCRIBE` must follow the messages that were published before it, and
//! those may not have reached the mailbox yet. Such a command adds a *barrier*, behind which all
//! further replies wait. A later `SUBSCRIBE` still takes effect at once.
//!
//! A barrier goes through these steps:
//!
//! 1. `add` creates the barrier, and `defer` queues the following replies behind it.
//! 2. The barrier *opens* when its task sees that the earlier messages are in the mailbox.
//! 3. The connection takes the barrier with `pop_open`, and sends those messages and then the
//!    deferred replies. The barrier has then been *passed*.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use kvstore_net::DropReason;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    limits::{DEFERRED_REPLIES_BYTES_MAX, DELIVERY_WAIT_MAX},
    node::{channels::Subscription, mailbox::Mailbox, state::RespNode},
    protocol::reply::Reply,
};

#[derive(Default)]
pub(super) struct Barriers {
    waiting: VecDeque<Barrier>,
    /// The number of barriers whose replies have been sent.
    passed: u64,
}

pub(super) struct Barrier {
    /// The subscriptions that end here.
    pub(super) ending: Vec<Arc<Subscription>>,
    /// The replies between this barrier and the next one.
    pub(super) replies: Vec<Reply>,
    bytes: usize,
    is_open: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

impl Barriers {
    /// Adds a barrier. It opens once the mailbox has the messages that this node has committed, and
    /// all those for which `PUBLISH` has counted the ending subscriptions. If the store is
    /// unreachable, it opens without them. If they take longer than `DELIVERY_WAIT_MAX`, it also
    /// opens, but the mailbox fails because of the missed messages.
    pub(super) fn add(
        &mut self,
        node: Arc<RespNode>,
        mailbox: Arc<Mailbox>,
        ending: Vec<Arc<Subscription>>,
    ) {
        let publishers: Vec<_> = ending.iter().map(|ending| ending.publishers.clone()).collect();
        for publishers in &publishers {
            publishers.close();
        }

        // `PUBLISH` no longer counts the ending subscriptions. Wait for the transactions that have
        // already counted them, and then for the delivery of everything that is in the log.
        let delivered = async move {
            for publishers in publishers {
                publishers.wait().await;
            }
            if let Ok(record) = node.service.last_record().await {
                node.channels.wait_until_delivered(record).await;
            }
        };

        let is_open = Arc::<AtomicBool>::default();
        let open_flag = Arc::clone(&is_open);
        let _task = AbortOnDropHandle::new(tokio::spawn(async move {
            if tokio::time::timeout(DELIVERY_WAIT_MAX, delivered).await.is_err() {
                mailbox.fail(DropReason::MissedMessage);
            }
            open_flag.store(true, Ordering::Release);
            mailbox.wakeup.notify_one();
        }));

        let barrier = Barrier { ending, replies: Vec::new(), bytes: BARRIER_BYTES, is_open, _task };
        self.waiting.push_back(barrier);
    }

    /// Queues a reply behind the last barrier, or returns it if there is none.
    pub(super) fn defer(&mut self, reply: Reply) -> Option<Reply> {
        let Some(last) = self.waiting.back_mut() else { return Some(reply) };
        last.bytes += reply.memory_bytes();
        last.replies.push(reply);
        None
    }

    pub(super) fn pop_open(&mut self) -> Option<Barrier> {
        self.waiting.pop_front_if(|first| first.is_open.load(Ordering::Acquire))
    }

    /// Records that the replies behind the first open barrier have been sent.
    pub(super) const fn count_passed(&mut self) {
        self.passed += 1;
    }

    pub(super) const fn passed(&self) -> u64 {
        self.passed
    }

    pub(super) fn ending(&self) -> impl Iterator<Item = &Arc<Subscription>> {
        self.waiting.iter().flat_map(|barrier| &barrier.ending)
    }

    /// Returns the number of barriers that have ever been added.
    pub(super) fn added(&self) -> u64 {
        self.passed + self.waiting.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.iter().map(|barrier| barrier.bytes).sum::<usize>() > DEFERRED_REPLIES_BYTES_MAX
    }
}

/// The approximate memory of a barrier and its task.
const BARRIER_BYTES: usize = 512;

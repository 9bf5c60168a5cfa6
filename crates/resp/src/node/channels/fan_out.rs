//! Puts a message in the [mailbox](crate::node::mailbox) of each of its receivers. The receivers
//! share one copy of the message, whose memory is reserved until the last of them has sent it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::Reservation;

use super::{Channels, subscription::Subscription};
use crate::node::mailbox::{MESSAGE_OVERHEAD_BYTES, PubSubMessage};

/// How long a message waits for memory before the slowest subscriber is disconnected.
const MEMORY_WAIT: Duration = Duration::from_secs(2);

const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl Channels {
    /// `round` identifies the page of the change feed that contains the message.
    pub(crate) async fn deliver(
        &self,
        receivers: Vec<Arc<Subscription>>,
        name: Bytes,
        payload: &[u8],
        round: u64,
    ) {
        if receivers.is_empty() {
            return;
        }

        let bytes = name.len() + payload.len() + MESSAGE_OVERHEAD_BYTES;
        let Some(reservation) = self.reserve(bytes).await else {
            for subscription in &receivers {
                subscription.mailbox.fail(DropReason::MemoryFull);
            }
            return;
        };

        // The payload is copied, because otherwise an unread message would keep its whole page of
        // changes in memory.
        let payload = Bytes::copy_from_slice(payload);
        let message = Arc::new(PubSubMessage { channel: name, payload, reservation });

        for subscription in receivers {
            subscription.mailbox.put(Arc::clone(&subscription.route), Arc::clone(&message), round);
        }
        tokio::task::consume_budget().await;
    }

    /// Reserves memory for a message. If no memory becomes available in time, disconnects the
    /// subscribers with the longest queues. Returns `None` if no queue has any memory left to free.
    async fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let started = Instant::now();
        loop {
            if let Some(reservation) = self.budget.reserve(bytes as u64) {
                return Some(reservation);
            }

            if started.elapsed() < MEMORY_WAIT {
                tokio::time::sleep(MEMORY_RETRY_INTERVAL).await;
            } else {
                let registry = self.registry.lock();
                let mailboxes = registry.all().map(|subscription| &subscription.mailbox);
                let longest = mailboxes.max_by_key(|mailbox| mailbox.bytes())?;
                if longest.bytes() == 0 {
                    return None;
                }
                longest.fail(DropReason::SubscriberBacklog);
            }
        }
    }
}

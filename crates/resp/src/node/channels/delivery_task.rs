//! The task that reads published messages from the change feed, so that the subscribers of all
//! nodes get them in the same order. The task runs only while the node has subscribers.
//!
//! The task reads one page of the feed per *round*. It publishes its progress as a log record
//! number in `delivered`, for which connections can wait.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_net::DropReason;
use kvstore_service::{Channel, ServiceError, Session, Watcher};
use kvstore_structures::Audience;
use kvstore_types::ChangeEvent;

use super::{Channels, NO_DELIVERY_TASK};
use crate::limits::WATCH_LINGER;

/// The maximum time that one read of the change feed waits for changes. When a connection needs the
/// delivery task to catch up, the task cancels that read and starts again from the cursor that the
/// previous read returned. A short timeout keeps that cursor recent, so little of the log is read
/// twice.
const WATCH_TIMEOUT: Duration = Duration::from_millis(250);

const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Channels {
    /// Starts the delivery task unless it is running.
    pub(super) async fn spawn_delivery_task(
        self: &Arc<Self>,
        session: &Session<'_>,
    ) -> Result<(), ServiceError> {
        if self.registry.lock().is_delivering {
            return Ok(());
        }

        let watcher = session.watch_messages().await?;
        let mut registry = self.registry.lock();
        if !registry.is_delivering {
            registry.is_delivering = true;
            // Record numbers start again if the change feed has been reset.
            self.awaited.send_replace(0);
            self.delivered.send_replace(watcher.cursor().feed.record);
            tokio::spawn(Arc::clone(self).run_delivery(watcher));
        }
        Ok(())
    }

    /// Delivers messages until no subscribers remain or the change feed fails with a non-retryable
    /// error, for example because the node was removed from its cluster. After such an error, the
    /// remaining subscribers are disconnected.
    async fn run_delivery(self: Arc<Self>, mut watcher: Watcher) {
        let mut awaited = self.awaited.subscribe();
        let mut last_needed = Instant::now();

        for round in 1.. {
            let record = watcher.cursor().feed.record;
            self.delivered.send_replace(record);

            // A long-polling read only reports its progress when it finds a message, so use a
            // non-blocking read if a connection is in `wait_until_delivered`. If a connection
            // starts to wait during a long poll, abandon the poll and make this choice again.
            let is_awaited = *awaited.borrow_and_update() > record;
            let page = if is_awaited {
                watcher.next(Duration::ZERO).await
            } else {
                tokio::select! {
                    biased;
                    page = watcher.next(WATCH_TIMEOUT) => page,
                    _ = awaited.changed() => continue,
                }
            };

            // Wait for the connections that are adding subscriptions. Their subscriptions may start
            // before the end of this page, and would otherwise miss its messages.
            let exclusive = self.subscribing.write().await;
            if self.check_delivery(&page, &mut last_needed).is_break() {
                return;
            }
            drop(exclusive);

            let Ok(Some(page)) = page else {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            };
            self.deliver_messages(&page.events, round).await;

            // Let the connections send these messages before the next delivery round checks their
            // mailbox size limits.
            tokio::task::yield_now().await;
        }
    }

    /// Stops the delivery if the change feed has ended or failed, or if the node has had no
    /// subscribers for a while.
    fn check_delivery<Page>(
        &self,
        page: &Result<Option<Page>, ServiceError>,
        last_needed: &mut Instant,
    ) -> ControlFlow<()> {
        let mut registry = self.registry.lock();
        let has_subscribers = registry.all().next().is_some();
        if has_subscribers {
            *last_needed = Instant::now();
        }

        let has_feed_ended = match page {
            Ok(page) => page.is_none(),
            Err(error) => !error.is_retryable(),
        };
        let is_needed = has_subscribers || last_needed.elapsed() <= WATCH_LINGER;
        if is_needed && !has_feed_ended {
            return ControlFlow::Continue(());
        }

        for subscription in registry.all() {
            match page {
                // The server is stopping.
                Ok(_) => subscription.mailbox.close(),
                Err(_) => subscription.mailbox.fail(DropReason::MissedMessage),
            }
        }
        registry.is_delivering = false;
        self.delivered.send_replace(NO_DELIVERY_TASK);
        ControlFlow::Break(())
    }

    async fn deliver_messages(&self, events: &[ChangeEvent], round: u64) {
        for (channel, entry) in Channel::messages(events) {
            let name = channel.name();
            let audience = Audience::of(entry.key.as_str());
            let mut receivers =
                self.receivers_for_delivery(&name, audience, channel.permission_key());
            receivers.retain(|subscription| subscription.covers(entry.header.revision));

            let payload = entry.value.as_deref().unwrap_or_default();
            self.deliver(receivers, name, payload, round).await;
        }
    }

    /// Waits until the messages up to a log record are in their mailboxes.
    pub(crate) async fn wait_until_delivered(&self, record: u64) {
        self.awaited.send_if_modified(|awaited| {
            let is_later = record > *awaited;
            if is_later {
                *awaited = record;
            }
            is_later
        });

        let _ = self.delivered.subscribe().wait_for(|delivered| *delivered >= record).await;
    }
}

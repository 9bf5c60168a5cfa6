//! The task that follows the change feed to send keyspace notifications. It runs only while a
//! subscription needs it. `keyspace_events.rs` creates the messages for each change.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::{Service, ServiceError, Watcher};
use kvstore_types::{ChangeEvent, Key};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    limits::BLOCKED_RETRY_INTERVAL,
    node::{
        channels::{Channels, NotificationTask, SubscriptionKind, literal_start},
        event_flags::EventFlags,
    },
};

const FEED_WAIT: Duration = Duration::from_secs(1);
/// Each page of the change feed is delivered with a new round number, at which a subscriber's
/// queue checks its size limit. Notifications start far from the rounds of published messages.
const FIRST_ROUND: u64 = 1 << 63;

const CHANNEL_START: &[u8] = b"__key";

/// Returns whether a channel or pattern asks for notifications by name.
pub(crate) fn is_notification_topic(name: &[u8]) -> bool {
    name.starts_with(CHANNEL_START)
}

impl Channels {
    pub(crate) fn event_flags(&self) -> EventFlags {
        self.chosen_flags.lock().unwrap_or_default()
    }

    /// Returns whether a subscription can get notifications. Redis sends none by default, so a pattern such
    /// as `*` gets them only after a client has set `notify-keyspace-events`.
    pub(crate) fn wants_notifications(&self, kind: SubscriptionKind, name: &Bytes) -> bool {
        is_notification_topic(name)
            || (kind == SubscriptionKind::Pattern
                && self.chosen_flags.lock().is_some()
                && CHANNEL_START.starts_with(&literal_start(name)))
    }

    /// Changes `notify-keyspace-events`, and starts the notifications of the existing patterns.
    pub(crate) async fn set_event_flags(self: &Arc<Self>, service: &Service, flags: EventFlags) {
        *self.chosen_flags.lock() = Some(flags);
        // Wait for the new subscriptions that may have seen the old setting.
        drop(self.subscribing.write().await);

        let mut subscriptions = self.pattern_subscriptions();
        subscriptions.retain(|subscription| {
            subscription.notifications.get().is_none()
                && self.wants_notifications(SubscriptionKind::Pattern, &subscription.route.name)
        });
        if subscriptions.is_empty() {
            return;
        }

        let task = self.start_notifications(service).await;
        for subscription in subscriptions {
            match &task {
                Ok(task) => drop(subscription.notifications.set(Arc::clone(task))),
                Err(_) => subscription.mailbox.fail(DropReason::MissedMessage),
            }
        }
    }

    /// Returns the running task or a new one. Every change after this call is reported.
    pub(crate) async fn start_notifications(
        self: &Arc<Self>,
        service: &Service,
    ) -> Result<Arc<NotificationTask>, ServiceError> {
        if let Some(task) = self.notification_task.lock().upgrade() {
            return Ok(task);
        }

        let watcher = service.watch_headers().await?;
        // Another connection may have started the task in the meantime.
        let mut current = self.notification_task.lock();
        if let Some(task) = current.upgrade() {
            return Ok(task);
        }

        let task = tokio::spawn(Arc::clone(self).notify(service.clone(), watcher));
        let task = Arc::new(AbortOnDropHandle::new(task));
        *current = Arc::downgrade(&task);
        Ok(task)
    }

    async fn notify(self: Arc<Self>, service: Service, mut watcher: Watcher) {
        for round in FIRST_ROUND.. {
            match watcher.next(FEED_WAIT).await {
                Ok(Some(page)) => {
                    // Wait for the subscriptions that may start within this page. Each one
                    // holds this lock for reading while the subscription is being set up.
                    drop(self.subscribing.write().await);
                    if self.notify_of_all(&service, &page.events, round).await.is_err() {
                        break;
                    }
                    tokio::task::yield_now().await;
                }
                Err(error) if error.is_retryable() => {
                    tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await
                }
                // The server is stopping, which closes the subscribers' connections.
                Ok(None) => return,
                Err(_) => break,
            }
        }

        self.disconnect_after_missed_events().await;
    }

    /// Disconnects this task's subscribers, so that they notice the loss. This runs until the last
    /// of them aborts the task, because a connection that already has the task may subscribe later.
    async fn disconnect_after_missed_events(&self) {
        // Later subscriptions start a new task.
        let failed_task = std::mem::take(&mut *self.notification_task.lock());
        loop {
            self.disconnect_subscribers_of(&failed_task);
            tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
        }
    }

    async fn notify_of_all(
        &self,
        service: &Service,
        events: &[ChangeEvent],
        round: u64,
    ) -> Result<(), ServiceError> {
        let keys: Vec<Key> = events.iter().map(|event| event.key().clone()).collect();

        // A shortened key is reported under its original Redis name. One lookup may return the
        // names of only the first keys.
        let mut notified = 0;
        while notified < keys.len() {
            let (_, remaining_keys) = keys.split_at(notified);
            let names = match service.original_names(remaining_keys).await {
                Err(error) if error.is_retryable() => {
                    tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                    continue;
                }
                names => names?,
            };

            for (name, event) in names.into_iter().zip(events.iter().skip(notified)) {
                // The access document holds the API tokens, and is not a Redis key.
                if !event.key().is_of_access_document() {
                    self.notify_of(event, name, round).await;
                }
                notified += 1;
            }
        }
        Ok(())
    }
}

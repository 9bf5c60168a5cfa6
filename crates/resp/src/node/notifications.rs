//! Derives keyspace notifications from the change feed. The task that does so runs only while a
//! subscription needs it.
//!
//! Redis's setting `notify-keyspace-events` has one letter for each flag. A *class* flag enables a
//! kind of event, such as `g` for generic commands, `x` for expiries and `$` for strings. Two more
//! flags select the channels. For example, deleting `a` in database 0 sends these messages:
//!
//! ```text
//! flag   channel              payload
//! K      __keyspace@0__:a     del
//! E      __keyevent@0__:del   a
//! ```

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_service::{Service, ServiceError, Watcher};
use kvstore_types::{ChangeEvent, CollectionKind, Key, Revision};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    data::databases::DatabaseNumber,
    limits::BLOCKED_RETRY_INTERVAL,
    node::channels::{Channels, NotificationTask},
};

const FEED_WAIT: Duration = Duration::from_secs(1);
/// A *delivery round* adds the messages of one page of the change feed to the *mailboxes*, which
/// are the outgoing queues of the connections. A mailbox checks its size limit whenever the round
/// number changes. Published messages count their rounds from 1, so notifications count from this
/// distant number, and a mailbox never mistakes two rounds for one.
const FIRST_ROUND: u64 = 1 << 63;

/// Returns whether a channel or pattern asks for notifications. The pattern `*` does not.
pub(crate) fn is_notification_topic(name: &[u8]) -> bool {
    name.starts_with(b"__key")
}

impl Channels {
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

        // Events have been missed, so the subscribers are disconnected to make them notice.
        //
        // Clearing `notification_task` makes later subscriptions start a new task. A connection may
        // have obtained this task just before that and subscribe later, so the loop repeats. The
        // loop needs no exit, because the subscriptions own this task and the last one aborts it.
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

    async fn notify_of(&self, event: &ChangeEvent, original_name: Option<Bytes>, round: u64) {
        let (event_name, classes) = name_and_classes(event);
        let flags = *self.event_flags.lock();
        if !flags.has_any(classes) {
            return;
        }

        let database = DatabaseNumber::containing(event.key().as_str());
        let key_name = original_name.unwrap_or_else(|| database.name(event.key()).into());

        if flags.has_any("K") {
            let channel = channel_name("keyspace", database, &key_name);
            self.deliver_notification(event, channel, event_name.as_bytes(), round).await;
        }
        if flags.has_any("E") {
            let channel = channel_name("keyevent", database, event_name.as_bytes());
            self.deliver_notification(event, channel, &key_name, round).await;
        }
    }

    async fn deliver_notification(
        &self,
        event: &ChangeEvent,
        channel: Bytes,
        payload: &[u8],
        round: u64,
    ) {
        let revision = match event {
            ChangeEvent::Put(entry) => entry.header.revision,
            ChangeEvent::Deleted { revision, .. } => *revision,
            // An expiry gets no new revision, so it counts as happening now.
            ChangeEvent::Expired { .. } => Revision(u64::MAX),
        };

        // `None` means no deadline, and without a deadline the lookup cannot fail.
        let mut receivers = self.receivers(&channel, event.key(), None).unwrap_or_default();
        // Keep the subscriptions that asked for notifications and were active at this revision.
        receivers.retain(|subscription| {
            subscription.notifications.get().is_some() && subscription.covers(revision)
        });
        self.deliver(receivers, channel, payload, round).await;
    }
}

/// Returns the name of an event, and the flags of `notify-keyspace-events` that can enable it.
fn name_and_classes(event: &ChangeEvent) -> (&'static str, &'static str) {
    match event {
        ChangeEvent::Deleted { .. } => ("del", "g"),
        ChangeEvent::Expired { .. } => ("expired", "x"),
        ChangeEvent::Put(entry) => match CollectionKind::of(entry.media_type.as_ref()) {
            Some(CollectionKind::List) => ("set", "l"),
            Some(CollectionKind::Set) => ("set", "s"),
            Some(CollectionKind::SortedSet) => ("set", "z"),
            Some(CollectionKind::Stream) => ("set", "t"),
            Some(_) => ("set", "h"),
            // Without the value, a small hash looks like any other JSON value.
            None if entry.media_type.is_some() => ("set", "$h"),
            None => ("set", "$"),
        },
    }
}

fn channel_name(kind: &str, database: DatabaseNumber, subject: &[u8]) -> Bytes {
    let prefix = format!("__{kind}@{}__:", database.number());
    [prefix.as_bytes(), subject].concat().into()
}

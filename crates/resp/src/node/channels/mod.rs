//! The subscribers of one node. `delivery_task.rs` reads their messages from the change feed.
//!
//! A connection calls `start_delivery`, then `subscribe` for each name, and then drops the
//! `PendingSubscriber`. Delivery lags behind the commits, so a new subscription records the latest
//! revision and skips the messages up to it.

mod delivery_task;
mod fan_out;
mod receivers;
mod registry;
mod subscription;

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::{Budget, Caller, Channel, ServiceError, Session};
use kvstore_types::Revision;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio_util::task::TaskTracker;

use self::registry::SubscriptionRegistry;
use crate::{
    error::CommandError,
    node::{
        event_flags::EventFlags,
        mailbox::{Mailbox, MessageRoute},
        subscriber_counts::SubscriberCounts,
    },
};

pub(super) use self::registry::literal_start;
pub(crate) use self::subscription::{CountedReceivers, NotificationTask, Subscription};
pub(crate) use crate::node::subscriber_counts::SubscriptionKind;

/// The progress that is reported while no delivery task is running, so that no connection waits.
const NO_DELIVERY_TASK: u64 = u64::MAX;

/// Pauses the delivery until a connection has added its subscriptions.
pub(crate) struct PendingSubscriber<'a> {
    /// The messages up to this revision were published before the connection asked to subscribe.
    pub(crate) start: Revision,
    _pause: RwLockReadGuard<'a, ()>,
}

/// The subscribers of a node.
pub(crate) struct Channels {
    registry: Mutex<SubscriptionRegistry>,
    /// Each `PendingSubscriber` holds this lock for reading. The delivery task briefly takes it for
    /// writing before it delivers a page, and thereby waits for the new subscriptions.
    pub(super) subscribing: RwLock<()>,
    /// The numbers of subscribers on the nodes of a cluster, or `None` outside a cluster.
    pub(crate) cluster: Option<SubscriberCounts>,
    /// `None` until a client has set `notify-keyspace-events`.
    pub(super) chosen_flags: Mutex<Option<EventFlags>>,
    pub(super) notification_task: Mutex<Weak<NotificationTask>>,
    budget: Budget,
    last_id: AtomicU64,
    /// The number of the last log record whose messages have been put in the mailboxes.
    delivered: watch::Sender<u64>,
    /// The highest record number that a connection has waited for `delivered` to reach.
    awaited: watch::Sender<u64>,
}

impl Channels {
    pub(crate) fn new(budget: Budget, is_replicated: bool) -> Self {
        let cluster = is_replicated.then(SubscriberCounts::default);
        Self {
            registry: Mutex::default(),
            subscribing: RwLock::default(),
            chosen_flags: Mutex::default(),
            notification_task: Mutex::default(),
            cluster,
            budget,
            last_id: AtomicU64::new(0),
            delivered: watch::Sender::new(NO_DELIVERY_TASK),
            awaited: watch::Sender::new(0),
        }
    }

    /// Finds the start of new subscriptions, and starts the delivery task unless it is running. If
    /// the store has no change feed, subscribers receive no messages.
    pub(crate) async fn start_delivery(
        self: &Arc<Self>,
        session: &Session<'_>,
    ) -> Result<PendingSubscriber<'_>, ServiceError> {
        let _pause = self.subscribing.read().await;
        if !session.has_change_feed() {
            return Ok(PendingSubscriber { start: Revision::default(), _pause });
        }

        let (start, ()) =
            tokio::try_join!(session.latest_revision(), self.spawn_delivery_task(session))?;
        Ok(PendingSubscriber { start, _pause })
    }

    /// Adds a subscription, so that every message after the subscriber's start reaches the mailbox.
    pub(crate) fn subscribe(
        &self,
        pending: &PendingSubscriber<'_>,
        caller: &Arc<Caller>,
        route: MessageRoute,
        connection: u64,
        mailbox: &Arc<Mailbox>,
    ) -> Arc<Subscription> {
        let kind = route.kind;
        let name = route.name.clone();
        let subscription = Arc::new(Subscription {
            id: self.last_id.fetch_add(1, Ordering::Relaxed),
            connection,
            mailbox: Arc::clone(mailbox),
            caller: Arc::clone(caller),
            route: Arc::new(route),
            start: pending.start,
            end: OnceLock::new(),
            publishers: TaskTracker::new(),
            notifications: OnceLock::new(),
        });

        let mut registry = self.registry.lock();
        if kind == SubscriptionKind::Pattern {
            registry.pattern_index.insert(&name);
        }

        let by_id = registry.subscribers_mut(kind).entry(name.clone()).or_default();
        by_id.insert(subscription.id, Arc::clone(&subscription));
        if let Some(cluster) = &self.cluster {
            cluster.set_local((kind, name), by_id.len());
        }
        subscription
    }

    /// Removes a subscription. After this call, it adds no more messages to its mailbox.
    pub(crate) fn unsubscribe(&self, subscription: &Subscription) {
        let MessageRoute { kind, name, is_cancelled, .. } = &*subscription.route;
        is_cancelled.store(true, Ordering::Relaxed);

        let mut registry = self.registry.lock();
        let subscribers = registry.subscribers_mut(*kind);
        let Some(by_id) = subscribers.get_mut(name) else { return };
        by_id.remove(&subscription.id);

        if let Some(cluster) = &self.cluster {
            cluster.set_local((*kind, name.clone()), by_id.len());
        }
        if by_id.is_empty() {
            subscribers.remove(name);
            if *kind == SubscriptionKind::Pattern {
                registry.pattern_index.remove(name);
            }
        }
    }

    /// Returns the names that have subscribers on any node.
    pub(crate) fn names(&self, kind: SubscriptionKind) -> HashSet<Bytes> {
        let mut names =
            self.cluster.as_ref().map(|cluster| cluster.remote_names(kind)).unwrap_or_default();
        names.extend(self.registry.lock().subscribers_mut(kind).keys().cloned());
        names
    }

    /// Counts the names that have subscribers on this node.
    pub(crate) fn name_count(&self, kind: SubscriptionKind) -> usize {
        self.registry.lock().subscribers_mut(kind).len()
    }

    pub(crate) fn subscribers(&self, kind: SubscriptionKind, channel: &Bytes) -> usize {
        let remote = self.cluster.as_ref().map_or(0, |cluster| cluster.remote_count(kind, channel));
        remote + self.registry.lock().subscribers_mut(kind).get(channel).map_or(0, HashMap::len)
    }

    pub(crate) fn subscriber_ids(&self) -> HashSet<u64> {
        self.registry.lock().all().map(|subscription| subscription.connection).collect()
    }

    pub(super) fn pattern_subscriptions(&self) -> Vec<Arc<Subscription>> {
        self.registry.lock().patterns.values().flat_map(HashMap::values).cloned().collect()
    }

    /// Disconnects the subscriptions that receive their keyspace notifications from `task`.
    pub(super) fn disconnect_subscribers_of(&self, task: &Weak<NotificationTask>) {
        for subscription in self.registry.lock().all() {
            if subscription.notifications.get().map(Arc::as_ptr) == Some(task.as_ptr()) {
                subscription.mailbox.fail(DropReason::MissedMessage);
            }
        }
    }
}

pub(crate) fn parse_channel(name: &[u8]) -> Result<Channel, CommandError> {
    Channel::new(name).ok_or_else(|| {
        let text = format!("ERR channel name must not exceed {} bytes", Channel::NAME_BYTES_MAX);
        CommandError::over_limit("channel name", text)
    })
}

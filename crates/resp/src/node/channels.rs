//! The subscribers of one node, and the task that delivers messages to them. That task watches the
//! change feed, so a message reaches the subscribers of all nodes in the same order.
//!
//! Delivery lags behind the commits. A subscription does not wait for it to catch up, but records
//! the latest revision and skips the messages up to it.
//!
//! A connection calls `start_delivery`, then `subscribe` for each name, and then drops the
//! `PendingSubscriber`. The task reads one page of the feed per *round*, and puts the messages in
//! the *mailbox* (the outgoing queue) of each receiving connection. Subscriptions start and end at
//! *revisions*, whereas the task's progress is measured in log *records*.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::{Budget, Caller, Channel, Reservation, ServiceError, Session, Watcher};
use kvstore_types::{ChangeEvent, Key, Revision};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio_util::task::{AbortOnDropHandle, TaskTracker, task_tracker::TaskTrackerToken};

use crate::{
    data::glob::Glob,
    error::CommandError,
    handler::deadline::Deadline,
    limits::{DELIVERY_MATCH_TIME_MAX, WATCH_LINGER},
    node::{
        event_flags::EventFlags,
        mailbox::{MESSAGE_OVERHEAD_BYTES, Mailbox, MessageRoute, PubSubMessage},
        subscriber_counts::SubscriberCounts,
    },
};

pub(crate) use crate::node::subscriber_counts::SubscriptionKind;

/// The maximum time that one read of the change feed waits for changes. When a connection needs the
/// delivery task to catch up, the task cancels that read and starts again from the cursor that the
/// previous read returned. A short timeout keeps that cursor recent, so little of the log is read
/// twice.
const WATCH_TIMEOUT: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a message waits for memory before the slowest subscriber is disconnected.
const MEMORY_WAIT: Duration = Duration::from_secs(2);
/// If matching all patterns against a channel name may take more steps than this, the matching runs
/// without the registry lock and outside the async workers.
const INLINE_MATCH_STEPS_MAX: usize = 4 << 20;

pub(crate) fn parse_channel(name: &[u8]) -> Result<Channel, CommandError> {
    Channel::new(name).ok_or_else(|| {
        let text = format!("ERR channel name must not exceed {} bytes", Channel::NAME_BYTES_MAX);
        CommandError::over_limit("channel name", text)
    })
}

/// The task that sends keyspace notifications (`notifications.rs`).
pub(crate) type NotificationTask = AbortOnDropHandle<()>;

/// One connection's subscription to one channel or pattern.
pub(crate) struct Subscription {
    id: u64,
    connection: u64,
    mailbox: Arc<Mailbox>,
    caller: Arc<Caller>,
    pub(crate) route: Arc<MessageRoute>,
    /// The subscription receives the messages after this revision.
    start: Revision,
    /// The last revision that it receives, if a new subscription begins while this one is ending.
    pub(crate) end: OnceLock<Revision>,
    /// Tracks the unfinished transactions that have counted this subscription as a receiver. Once
    /// the tracker is closed, `PUBLISH` no longer counts the subscription.
    pub(crate) publishers: TaskTracker,
    /// Set if the subscription receives keyspace notifications.
    pub(crate) notifications: OnceLock<Arc<NotificationTask>>,
}

impl Subscription {
    pub(super) fn covers(&self, revision: Revision) -> bool {
        revision > self.start && self.end.get().is_none_or(|end| revision <= *end)
    }
}

/// The subscriptions that a transaction has counted as receivers, keyed by subscription ID. None of
/// them can end until the transaction drops this value.
#[derive(Default)]
pub(crate) struct CountedReceivers(HashMap<u64, TaskTrackerToken>);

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
    pub(crate) event_flags: Mutex<EventFlags>,
    pub(super) notification_task: Mutex<Weak<NotificationTask>>,
    budget: Budget,
    last_id: AtomicU64,
    /// The number of the last log record whose messages have been put in the mailboxes. While no
    /// delivery task is running, this is `u64::MAX`, so that no connection waits.
    delivered: watch::Sender<u64>,
    /// The highest record number that a connection has waited for `delivered` to reach.
    awaited: watch::Sender<u64>,
}

/// Subscriptions, keyed by channel or pattern and then by subscription ID.
type Subscribers = HashMap<Bytes, HashMap<u64, Arc<Subscription>>>;

#[derive(Default)]
struct SubscriptionRegistry {
    channels: Subscribers,
    shard_channels: Subscribers,
    patterns: Subscribers,
    is_delivering: bool,
}

impl SubscriptionRegistry {
    const fn subscribers_mut(&mut self, kind: SubscriptionKind) -> &mut Subscribers {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::ShardChannel => &mut self.shard_channels,
            SubscriptionKind::Pattern => &mut self.patterns,
        }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Subscription>> {
        let by_kind = [&self.channels, &self.shard_channels, &self.patterns];
        by_kind.into_iter().flat_map(HashMap::values).flat_map(HashMap::values)
    }
}

impl Channels {
    pub(crate) fn new(budget: Budget, is_replicated: bool) -> Self {
        let cluster = is_replicated.then(SubscriberCounts::default);
        Self {
            registry: Mutex::default(),
            subscribing: RwLock::default(),
            event_flags: Mutex::default(),
            notification_task: Mutex::default(),
            cluster,
            budget,
            last_id: AtomicU64::new(0),
            delivered: watch::Sender::new(u64::MAX),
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

    /// Starts the delivery task unless it is running.
    async fn spawn_delivery_task(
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

    /// Counts the subscriptions that will receive a message if its transaction commits.
    pub(crate) fn count_receivers(
        &self,
        name: &[u8],
        channel: &Channel,
        counted: &mut CountedReceivers,
        deadline: &Deadline,
    ) -> Result<usize, CommandError> {
        let mut count = 0;
        for subscription in self.receivers(name, channel.permission_key(), Some(deadline))? {
            // Acquire the tracker token before checking whether the tracker is closed. Then either
            // an unsubscribing connection waits for this token, or this check sees that the
            // connection is unsubscribing.
            let token = subscription.publishers.token();
            if !subscription.publishers.is_closed() {
                counted.0.insert(subscription.id, token);
                count += 1;
            }
        }

        if let Some(cluster) = &self.cluster {
            count += count_remote_receivers(cluster, name, deadline)?;
        }
        Ok(count)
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

    /// Disconnects the subscriptions that receive their keyspace notifications from `task`.
    pub(super) fn disconnect_subscribers_of(&self, task: &Weak<NotificationTask>) {
        for subscription in self.registry.lock().all() {
            if subscription.notifications.get().map(Arc::as_ptr) == Some(task.as_ptr()) {
                subscription.mailbox.fail(DropReason::MissedMessage);
            }
        }
    }

    /// Returns the subscriptions that match a channel and whose tokens may read `key`. `PUBLISH`
    /// passes its deadline. The delivery passes none, and then this cannot fail.
    pub(super) fn receivers(
        &self,
        name: &[u8],
        key: &Key,
        deadline: Option<&Deadline>,
    ) -> Result<Vec<Arc<Subscription>>, CommandError> {
        let mut registry = self.registry.lock();
        let patterns = if is_quick_to_match(registry.patterns.keys(), name) {
            matching_patterns(registry.patterns.keys(), name, deadline)?
        } else {
            let all: Vec<Bytes> = registry.patterns.keys().cloned().collect();
            MutexGuard::unlocked(&mut registry, || {
                tokio::task::block_in_place(|| self.match_slow_patterns(all, name, deadline))
            })?
        };

        let by_pattern = patterns.iter().filter_map(|pattern| registry.patterns.get(pattern));
        let by_name = [registry.channels.get(name), registry.shard_channels.get(name)];
        let all = by_name.into_iter().flatten().chain(by_pattern).flat_map(HashMap::values);
        Ok(all.filter(|subscription| subscription.caller.may_read(key)).cloned().collect())
    }

    /// Matches patterns that may take long. `PUBLISH` has one deadline for all patterns and fails
    /// after that deadline. The delivery must not fail, so it limits each pattern separately.
    fn match_slow_patterns(
        &self,
        mut patterns: Vec<Bytes>,
        name: &[u8],
        deadline: Option<&Deadline>,
    ) -> Result<Vec<Bytes>, CommandError> {
        if deadline.is_some() {
            return matching_patterns(patterns.iter(), name, deadline);
        }

        patterns.retain(|pattern| self.matches_in_time(pattern, name));
        Ok(patterns)
    }

    /// Matches a pattern during the delivery. If that takes so long that it holds up all other
    /// subscribers, the subscribers of the pattern are disconnected.
    fn matches_in_time(&self, pattern: &Bytes, name: &[u8]) -> bool {
        let deadline = Deadline::at(Instant::now() + DELIVERY_MATCH_TIME_MAX);
        let result =
            Glob::new(pattern).and_then(|glob| glob.matches_with_deadline(name, &deadline));
        if result.is_err()
            && let Some(subscriptions) = self.registry.lock().patterns.get(pattern)
        {
            for subscription in subscriptions.values() {
                subscription.mailbox.fail(DropReason::SlowPattern);
            }
        }

        result.unwrap_or(false)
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
            if self.stop_delivery_if_due(&page, &mut last_needed) {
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

    /// Ends all subscriptions if the change feed has ended or failed, and stops a delivery that has
    /// had no subscribers for a while. Returns whether the delivery task must end.
    fn stop_delivery_if_due<Page>(
        &self,
        page: &Result<Option<Page>, ServiceError>,
        last_needed: &mut Instant,
    ) -> bool {
        let mut registry = self.registry.lock();
        let has_subscribers = registry.all().next().is_some();
        if has_subscribers {
            *last_needed = Instant::now();
        }

        // The feed continues after a page or a retryable error. `Ok(None)` means that it has ended.
        let can_continue = page.as_ref().map_or_else(ServiceError::is_retryable, Option::is_some);
        let is_needed = has_subscribers || last_needed.elapsed() <= WATCH_LINGER;
        if can_continue && is_needed {
            return false;
        }

        for subscription in registry.all() {
            match page {
                // The server is stopping.
                Ok(_) => subscription.mailbox.close(),
                Err(_) => subscription.mailbox.fail(DropReason::MissedMessage),
            }
        }
        registry.is_delivering = false;
        self.delivered.send_replace(u64::MAX);
        true
    }

    async fn deliver_messages(&self, events: &[ChangeEvent], round: u64) {
        for (channel, entry) in Channel::messages(events) {
            let name = channel.name();
            let mut receivers =
                self.receivers(&name, channel.permission_key(), None).unwrap_or_default();
            receivers.retain(|subscription| subscription.covers(entry.header.revision));

            let payload = entry.value.as_deref().unwrap_or_default();
            self.deliver(receivers, name, payload, round).await;
        }
    }

    pub(super) async fn deliver(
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
                tokio::time::sleep(RETRY_DELAY).await;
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

/// Counts the subscriptions of the other cluster nodes that match a channel.
fn count_remote_receivers(
    cluster: &SubscriberCounts,
    name: &[u8],
    deadline: &Deadline,
) -> Result<usize, CommandError> {
    use SubscriptionKind::{Channel, Pattern, ShardChannel};
    let by_name = cluster.remote_count(Channel, name) + cluster.remote_count(ShardChannel, name);

    let patterns = cluster.remote_names(Pattern);
    let matching = if is_quick_to_match(patterns.iter(), name) {
        matching_patterns(patterns.iter(), name, Some(deadline))?
    } else {
        tokio::task::block_in_place(|| matching_patterns(patterns.iter(), name, Some(deadline)))?
    };
    let by_pattern: usize =
        matching.iter().map(|pattern| cluster.remote_count(Pattern, pattern)).sum();

    Ok(by_name + by_pattern)
}

fn is_quick_to_match<'a>(patterns: impl Iterator<Item = &'a Bytes>, name: &[u8]) -> bool {
    patterns.map(Bytes::len).sum::<usize>().saturating_mul(name.len()) <= INLINE_MATCH_STEPS_MAX
}

/// Returns the patterns that match a channel name. This can only fail if there is a deadline.
fn matching_patterns<'a>(
    patterns: impl Iterator<Item = &'a Bytes>,
    name: &[u8],
    deadline: Option<&Deadline>,
) -> Result<Vec<Bytes>, CommandError> {
    let mut found = Vec::new();
    for pattern in patterns {
        let glob = Glob::new(pattern)?;
        let is_match = match deadline {
            Some(deadline) => glob.matches_with_deadline(name, deadline)?,
            None => glob.matches(name),
        };
        if is_match {
            found.push(pattern.clone());
        }
    }
    Ok(found)
}

//! A connection's subscriptions, and the order of their messages and its replies.
//!
//! A new subscription starts at the store's latest revision. Messages reach the connection's
//! mailbox some time after their commit, so a subscription cannot end at once. `UNSUBSCRIBE` moves
//! it to a [barrier](barriers), which removes it and sends the confirmation once the earlier
//! messages have been sent. Until then the subscription is *ending*, and `PUBLISH` no longer counts
//! it.
//!
//! `SUBSCRIBE` does not wait for ending subscriptions. It gives them an end revision instead, so
//! that they skip later messages.

mod barriers;

use std::{
    collections::HashMap,
    future::{pending, poll_fn},
    io,
    sync::Arc,
};

use bytes::Bytes;
use kvstore_service::{Caller, Permission};
use kvstore_types::Revision;

use self::barriers::Barriers;
use super::{request::RespRequest, socket::RespSocket};
use crate::{
    data::glob::Glob,
    error::CommandError,
    execution::RunContext,
    handler::{command::CommandResult, properties::ConnectionAction},
    limits::{ANNOUNCEMENT_INTERVAL, ITERATION_COMMANDS_MAX, SUBSCRIPTIONS_MAX},
    node::{
        channels::{PendingSubscriber, Subscription, SubscriptionKind, parse_channel},
        client::ClientSettings,
        keyspace_events::check_topic,
        mailbox::{Mailbox, MessageRoute},
        memory_shares::subscriptions_full,
        notifications::is_notification_topic,
        state::RespNode,
        tracking::options::INVALIDATION_CHANNEL,
    },
    protocol::reply::{Reply, RespVersion},
};

/// The approximate memory that a subscription uses in addition to its name.
const SUBSCRIPTION_BYTES: u64 = 512;

/// The Pub/Sub state of a connection.
#[derive(Default)]
pub(super) struct Subscriber {
    /// This is dropped once the end of the last subscription has been confirmed.
    subscriptions: Option<Box<Subscriptions>>,
}

struct Subscriptions {
    /// The caller that subscribed. The connection is closed if its permissions are revoked or
    /// expire.
    caller: Arc<Caller>,
    mailbox: Arc<Mailbox>,
    topics: HashMap<(SubscriptionKind, Bytes), Arc<Subscription>>,
    barriers: Barriers,
}

impl Subscriber {
    /// Returns whether the connection has subscriptions, including ending ones.
    pub(super) const fn is_active(&self) -> bool {
        self.subscriptions.is_some()
    }

    /// Returns whether the connection is in the mode of RESP2 that allows only Pub/Sub commands.
    pub(super) fn is_in_resp2_mode(&self, version: RespVersion) -> bool {
        self.subscription_count() > 0 && version == RespVersion::Resp2
    }

    /// Subscribes to each name and returns the confirmations. A pattern only receives messages from
    /// channels that the caller may read.
    pub(super) async fn subscribe(
        &mut self,
        context: RunContext<'_>,
        client: &ClientSettings,
        socket: &RespSocket,
        command: &'static str,
        kind: SubscriptionKind,
        names: &[Bytes],
    ) -> Result<Vec<CommandResult>, CommandError> {
        let RunContext { node, session, .. } = context;
        self.check_subscriptions(context, kind, names)?;
        let names = names
            .iter()
            .map(|name| self.stored_name(node, kind, name))
            .collect::<Result<Vec<_>, _>>()?;

        // An ending subscription must still deliver each `PUBLISH` that has counted it. It can end
        // at the new start revision only if those commands finished before that revision was read,
        // so this must precede `start_delivery`, which reads it.
        let without_publishers = self.ending_without_publishers();

        let pending = node.channels.start_delivery(session).await?;
        let wants_notifications = |name: &Bytes| node.channels.wants_notifications(kind, name);
        let notifications = if names.iter().any(wants_notifications) {
            Some(node.channels.start_notifications(&node.service).await?)
        } else {
            None
        };

        // A confirmation counts either the shard channels or the channels and patterns. The size of
        // the other group does not change in the loop.
        let of_other_kinds = self.subscription_count() - self.reported_count(client, kind);
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let subscription =
                self.add_subscription(context, client, socket, &pending, kind, &name);
            if let Some(task) = &notifications
                && wants_notifications(&name)
            {
                subscription.notifications.get_or_init(|| Arc::clone(task));
            }

            let count = self.subscription_count() - of_other_kinds;
            confirmations.push(confirmation(command, Some(name), count));
        }

        self.end_replaced_subscriptions(pending.start);
        for ending in without_publishers {
            ending.end.get_or_init(|| pending.start);
        }
        Ok(confirmations)
    }

    /// Fails unless the connection may subscribe to all of the names.
    fn check_subscriptions(
        &self,
        RunContext { session, caller, .. }: RunContext<'_>,
        kind: SubscriptionKind,
        names: &[Bytes],
    ) -> Result<(), CommandError> {
        if self.subscription_count() + names.len() > SUBSCRIPTIONS_MAX {
            return Err(CommandError::over_limit(
                "subscriptions",
                format!("ERR a connection cannot have more than {SUBSCRIPTIONS_MAX} subscriptions"),
            ));
        }

        session.check(Permission::Read)?;
        for name in names {
            if kind != SubscriptionKind::ShardChannel {
                check_topic(kind, name, !session.cache_prefixes().is_empty())?;
            }
            match kind {
                // The permission for a notification or an invalidation depends on its key.
                SubscriptionKind::Channel if name == INVALIDATION_CHANNEL => {}
                SubscriptionKind::Channel if is_notification_topic(name) => {
                    drop(parse_channel(name)?)
                }
                SubscriptionKind::Channel | SubscriptionKind::ShardChannel => {
                    caller.check_key(Permission::Read, parse_channel(name)?.permission_key())?
                }
                SubscriptionKind::Pattern => drop(Glob::new(name)?),
            }
        }
        Ok(())
    }

    /// Returns a copy of a name that holds the memory reservation for its subscription, so that
    /// the memory is released with the name. An existing subscription's name is reused.
    fn stored_name(
        &self,
        node: &RespNode,
        kind: SubscriptionKind,
        name: &Bytes,
    ) -> Result<Bytes, CommandError> {
        if let Some(subscriptions) = &self.subscriptions
            && let Some(existing) = subscriptions.topics.get(&(kind, name.clone()))
        {
            return Ok(existing.route.name.clone());
        }

        let reservation = node.shares.subscriptions.reserve(name.len() as u64 + SUBSCRIPTION_BYTES);
        Ok(reservation.ok_or_else(subscriptions_full)?.attach(Bytes::copy_from_slice(name)))
    }

    /// Returns the ending subscriptions that no unfinished `PUBLISH` has counted as a receiver.
    fn ending_without_publishers(&self) -> Vec<Arc<Subscription>> {
        let Some(subscriptions) = &self.subscriptions else { return Vec::new() };
        let ending = subscriptions.barriers.ending();
        ending.filter(|subscription| subscription.publishers.is_empty()).cloned().collect()
    }

    /// Returns the subscription to a name, after creating it if the connection has none.
    fn add_subscription(
        &mut self,
        RunContext { node, caller, .. }: RunContext<'_>,
        client: &ClientSettings,
        socket: &RespSocket,
        pending: &PendingSubscriber<'_>,
        kind: SubscriptionKind,
        name: &Bytes,
    ) -> &Subscription {
        let subscriptions = self.subscriptions.get_or_insert_with(|| {
            let mailbox = Mailbox::new(node.shares.messages.clone(), socket.state());
            Box::new(Subscriptions {
                caller: Arc::clone(caller),
                mailbox: Arc::new(mailbox),
                topics: HashMap::new(),
                barriers: Barriers::default(),
            })
        });

        let Subscriptions { mailbox, topics, barriers, .. } = &mut **subscriptions;
        topics.entry((kind, name.clone())).or_insert_with(|| {
            client.activity.add_subscriptions(kind, 1);
            let route = MessageRoute {
                kind,
                name: name.clone(),
                // The new subscription's messages are held back until all barriers so far have been
                // passed, because its confirmation is sent after them.
                barriers: barriers.added(),
                is_cancelled: false.into(),
            };
            node.channels.subscribe(pending, caller, route, client.id, mailbox)
        })
    }

    /// Ends the old subscriptions whose names have a new one at `start`. No message may arrive
    /// through both an old and a new subscription to the same name.
    fn end_replaced_subscriptions(&self, start: Revision) {
        let Some(subscriptions) = &self.subscriptions else { return };
        for ending in subscriptions.barriers.ending() {
            if subscriptions.topics.contains_key(&(ending.route.kind, ending.route.name.clone())) {
                ending.end.get_or_init(|| start);
            }
        }
    }

    /// Ends subscriptions at a new barrier, and returns the confirmations. If `names` is empty,
    /// ends all subscriptions of this kind.
    pub(super) fn unsubscribe(
        &mut self,
        node: &Arc<RespNode>,
        client: &ClientSettings,
        command: &'static str,
        kind: SubscriptionKind,
        mut names: Vec<Bytes>,
    ) -> Vec<CommandResult> {
        if names.is_empty() {
            let topics =
                self.subscriptions.iter().flat_map(|subscriptions| subscriptions.topics.keys());
            names.extend(topics.filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()));
        }
        if names.is_empty() {
            return vec![confirmation(command, None, self.reported_count(client, kind))];
        }

        let mut ending = Vec::new();
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let topics = self.subscriptions.as_mut().map(|subscriptions| &mut subscriptions.topics);
            let removed = topics.and_then(|topics| topics.remove(&(kind, name.clone())));
            if let Some(removed) = removed {
                ending.push(removed);
                client.activity.add_subscriptions(kind, -1);
            }
            confirmations.push(confirmation(
                command,
                Some(name),
                self.reported_count(client, kind),
            ));
        }

        self.add_barrier(node, ending);
        confirmations
    }

    /// Ends all subscriptions at once, without confirmations.
    pub(super) fn unsubscribe_all(&mut self, node: &RespNode, client: &ClientSettings) {
        let Some(subscriptions) = self.subscriptions.take() else { return };
        client.activity.clear_subscriptions();
        for subscription in subscriptions.topics.values().chain(subscriptions.barriers.ending()) {
            node.channels.unsubscribe(subscription);
        }
    }

    /// Delays the confirmations until the other nodes count this connection's subscriptions, which
    /// they learn from this node's announcement. More input ends the wait, because a client that
    /// does not wait for its confirmations expects its next subscription to start at once.
    pub(super) async fn wait_for_other_nodes(&self, node: &RespNode, socket: &mut RespSocket) {
        let Some(counts) = &node.channels.cluster else { return };
        let mailbox = self.mailbox();

        // Completes if the mailbox needs attention after the announcement has had a head start.
        let message = async {
            tokio::time::sleep(ANNOUNCEMENT_INTERVAL / 4).await;
            let wakeup = &mailbox.as_ref()?.wakeup;
            wakeup.notified().await;
            // The main loop needs this signal too, because a barrier may have opened.
            wakeup.notify_one();
            Some(())
        };

        if !socket.has_input() {
            tokio::select! {
                () = counts.wait_until_announced() => {}
                // An error recurs at the next read.
                _ = poll_fn(|cx| socket.poll_receive(cx)) => {}
                // Messages must not pile up while an unresponsive node delays the announcement.
                Some(()) = message => {}
            }
        }
    }

    fn subscription_count(&self) -> usize {
        self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.topics.len())
    }

    /// Returns the number that a confirmation reports. As in Redis, shard channels are counted
    /// separately from channels and patterns.
    fn reported_count(&self, client: &ClientSettings, kind: SubscriptionKind) -> usize {
        let shard_channels = client.activity.subscriptions(SubscriptionKind::ShardChannel);
        match kind {
            SubscriptionKind::ShardChannel => shard_channels,
            _ => self.subscription_count() - shard_channels,
        }
    }

    /// Returns a future that waits until the mailbox needs attention. It fails with
    /// `PermissionDenied` if the caller's token is revoked.
    pub(super) fn next_wakeup(&self) -> impl Future<Output = io::Result<()>> + use<> {
        let subscriber = self.subscriptions.as_ref().map(|subscriptions| {
            (Arc::clone(&subscriptions.mailbox), Arc::clone(&subscriptions.caller))
        });
        async {
            let Some((mailbox, caller)) = subscriber else { return pending().await };
            let revocation = caller.revocation();
            let woken = revocation.run_until_cancelled_owned(mailbox.wakeup.notified()).await;
            woken.ok_or(io::Error::from(io::ErrorKind::PermissionDenied))
        }
    }

    /// Sends a limited number of messages, so that the connection's commands are not starved.
    pub(super) async fn deliver(
        &self,
        socket: &mut RespSocket,
        version: RespVersion,
    ) -> io::Result<()> {
        self.deliver_up_to(socket, version, ITERATION_COMMANDS_MAX).await
    }

    /// Sends up to `count` messages. Fails if the subscriber has missed a message, which closes the
    /// connection.
    async fn deliver_up_to(
        &self,
        socket: &mut RespSocket,
        version: RespVersion,
        count: usize,
    ) -> io::Result<()> {
        let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref() else {
            return Ok(());
        };

        for _ in 0..count {
            let next =
                mailbox.take(barriers.passed()).map_err(|_| io::ErrorKind::ConnectionAborted)?;
            let Some(message) = next else { return Ok(()) };
            socket.send(message, version).await?;
        }

        // More messages may be queued, so make the main loop come back for them.
        mailbox.wakeup.notify_one();
        Ok(())
    }

    pub(super) fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.subscriptions.as_ref().map(|subscriptions| Arc::clone(&subscriptions.mailbox))
    }

    /// Keeps the next replies from overtaking the messages that have been published so far. The
    /// subscriptions in `ending` are removed when this barrier is passed.
    pub(super) fn add_barrier(&mut self, node: &Arc<RespNode>, ending: Vec<Arc<Subscription>>) {
        if let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref_mut() {
            barriers.add(Arc::clone(node), Arc::clone(mailbox), ending);
        }
    }

    /// Returns a reply that can be sent now, or queues it behind a barrier.
    #[inline]
    pub(super) fn defer(&mut self, reply: Reply) -> Option<Reply> {
        match &mut self.subscriptions {
            Some(subscriptions) => subscriptions.barriers.defer(reply),
            None => Some(reply),
        }
    }

    pub(super) fn has_barriers(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|all| !all.barriers.is_empty())
    }

    /// Returns whether a command must not run before the earlier replies have been sent.
    pub(super) fn must_wait_for_barriers(&self, request: &RespRequest<'_>) -> bool {
        let Some(subscriptions) = &self.subscriptions else { return false };
        let can_defer =
            request.changes_subscriptions() || request.action() == Some(ConnectionAction::Ping);
        !can_defer || subscriptions.barriers.is_full()
    }

    /// Sends messages until all deferred replies have been sent.
    pub(super) async fn wait_for_barriers(
        &mut self,
        node: &RespNode,
        socket: &mut RespSocket,
        version: RespVersion,
    ) -> io::Result<()> {
        loop {
            self.pass_open_barriers(node, socket, version).await?;
            let mailbox = match self.mailbox() {
                Some(mailbox) if self.has_barriers() => mailbox,
                _ => return Ok(()),
            };

            self.deliver(socket, version).await?;
            mailbox.wakeup.notified().await;
        }
    }

    /// Sends the messages before each open barrier and the replies after it. Returns whether any
    /// subscription has ended.
    pub(super) async fn pass_open_barriers(
        &mut self,
        node: &RespNode,
        socket: &mut RespSocket,
        version: RespVersion,
    ) -> io::Result<bool> {
        let mut has_ended = false;
        while let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref_mut()
            && let Some(barrier) = barriers.pop_open()
        {
            has_ended |= !barrier.ending.is_empty();
            for ending in &barrier.ending {
                node.channels.unsubscribe(ending);
            }
            // The last messages of the ended subscriptions must precede this barrier's replies, so
            // they move ahead of any messages that are held back for a later confirmation.
            mailbox.release_cancelled(barriers.passed());

            // The mailbox only reports a missed message once its queue is empty, so request one
            // more message than it holds.
            let count = mailbox.len() + 1;
            self.deliver_up_to(socket, version, count).await?;
            for reply in barrier.replies {
                socket.send(reply, version).await?;
            }

            self.count_passed_barrier();
        }
        Ok(has_ended)
    }

    /// Also drops the subscriber's state if nothing is left of it.
    fn count_passed_barrier(&mut self) {
        let Some(subscriptions) = &mut self.subscriptions else { return };
        subscriptions.barriers.count_passed();
        if subscriptions.topics.is_empty() && subscriptions.barriers.is_empty() {
            self.subscriptions = None;
        }
    }
}

fn confirmation(command: &'static str, name: Option<Bytes>, subscriptions: usize) -> CommandResult {
    Ok(Reply::Push(vec![Reply::bulk(command), name.into(), Reply::count(subscriptions)]))
}

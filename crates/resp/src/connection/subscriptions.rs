//! Implements `SUBSCRIBE` and related commands, and sends queued messages to a subscriber.
//!
//! A *barrier* holds replies back until the messages that were published before it have been sent.
//! Those messages arrive in the connection's *mailbox* some time after their commit, so
//! `UNSUBSCRIBE` takes effect in steps:
//!
//! 1. The subscription moves from `topics` to a new barrier, and is now *ending*. `PUBLISH` no
//!    longer counts the subscription, but its mailbox still receives messages.
//! 2. The barrier opens once the earlier messages are in the mailbox.
//! 3. `pass_open_barriers` removes the subscription, and sends the messages and the confirmation.
//!
//! A `SUBSCRIBE` does not wait for these steps. It starts at the store's latest revision, and it
//! can set that revision as the `end` of an ending subscription, which then skips later messages.

use std::{collections::HashMap, future::poll_fn, io, sync::Arc};

use bytes::Bytes;
use kvstore_service::{Caller, Permission, Session};
use kvstore_types::Revision;

use crate::{
    connection::{
        barriers::Barriers,
        state::{RespConnection, RespRequest, Subscriptions},
    },
    data::glob::Glob,
    error::CommandError,
    handler::{command::CommandResult, properties::ConnectionAction},
    limits::{ANNOUNCEMENT_INTERVAL, ITERATION_COMMANDS_MAX, SUBSCRIPTIONS_MAX},
    node::{
        channels::{PendingSubscriber, Subscription, SubscriptionKind, parse_channel},
        mailbox::{Mailbox, MessageRoute},
        memory_shares::subscriptions_full,
        notifications::is_notification_topic,
    },
    protocol::reply::Reply,
};

fn confirmation(command: &'static str, name: Option<Bytes>, subscriptions: usize) -> CommandResult {
    Ok(Reply::Push(vec![Reply::bulk(command), name.into(), Reply::count(subscriptions)]))
}

impl RespConnection<'_> {
    fn subscription_count(&self) -> usize {
        self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.topics.len())
    }

    /// Returns the number that a confirmation reports. As in Redis, shard channels are counted
    /// separately from channels and patterns.
    fn reported_count(&self, kind: SubscriptionKind) -> usize {
        let shard_channels = self.client.activity.subscriptions(SubscriptionKind::ShardChannel);
        match kind {
            SubscriptionKind::ShardChannel => shard_channels,
            _ => self.subscription_count() - shard_channels,
        }
    }

    /// Subscribes to each name and returns the confirmations. A pattern only receives messages from
    /// channels that the caller may read.
    pub(crate) async fn subscribe(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        command: &'static str,
        kind: SubscriptionKind,
        names: &[Bytes],
    ) -> Result<Vec<CommandResult>, CommandError> {
        self.check_subscriptions(session, caller, kind, names)?;
        let names =
            names.iter().map(|name| self.stored_name(kind, name)).collect::<Result<Vec<_>, _>>()?;

        // An ending subscription must still deliver the message of each `PUBLISH` that has counted
        // it. If all of those transactions have finished by now, their messages precede
        // `pending.start`, which is read below, so the subscription can safely end at that
        // revision. The list must therefore be taken before `start_delivery`.
        let without_publishers = self.ending_without_publishers();

        let node = self.node;
        let pending = node.channels.start_delivery(session).await?;
        let notifications = if names.iter().any(|name| is_notification_topic(name)) {
            Some(node.channels.start_notifications(&node.service).await?)
        } else {
            None
        };

        // A confirmation counts either the shard channels or the channels and patterns. The size of
        // the other group does not change in the loop.
        let of_other_kinds = self.subscription_count() - self.reported_count(kind);
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let subscription = self.add_subscription(caller, &pending, kind, &name);
            if let Some(task) = &notifications
                && is_notification_topic(&name)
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

    /// Returns the ending subscriptions that no unfinished `PUBLISH` has counted as a receiver.
    fn ending_without_publishers(&self) -> Vec<Arc<Subscription>> {
        let Some(subscriptions) = &self.subscriptions else { return Vec::new() };
        let ending = subscriptions.barriers.ending();
        ending.filter(|subscription| subscription.publishers.is_empty()).cloned().collect()
    }

    /// Fails unless the connection may subscribe to all of the names.
    fn check_subscriptions(
        &self,
        session: &Session<'_>,
        caller: &Caller,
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
            self.node.unsupported.log_if_missing_event(name);
            match kind {
                // The permission for a notification depends on its key.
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

    /// Returns the subscription to a name, after creating it if the connection has none.
    fn add_subscription(
        &mut self,
        caller: &Arc<Caller>,
        pending: &PendingSubscriber<'_>,
        kind: SubscriptionKind,
        name: &Bytes,
    ) -> &Subscription {
        let subscriptions = self.subscriptions.get_or_insert_with(|| {
            let mailbox = Mailbox::new(self.node.shares.messages.clone(), self.socket.state());
            Box::new(Subscriptions {
                caller: Arc::clone(caller),
                mailbox: Arc::new(mailbox),
                topics: HashMap::new(),
                barriers: Barriers::default(),
            })
        });

        let Subscriptions { mailbox, topics, barriers, .. } = &mut **subscriptions;
        topics.entry((kind, name.clone())).or_insert_with(|| {
            self.client.activity.add_subscriptions(kind, 1);
            let route = MessageRoute {
                kind,
                name: name.clone(),
                // The new subscription's messages are held back until all barriers so far have been
                // passed, because its confirmation is sent after them.
                barriers: barriers.added(),
                is_cancelled: false.into(),
            };
            self.node.channels.subscribe(pending, caller, route, self.client.id, mailbox)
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

    /// Returns a copy of a name that holds the memory reservation for its subscription, so that
    /// the memory is released with the name. An existing subscription's name is reused.
    fn stored_name(&self, kind: SubscriptionKind, name: &Bytes) -> Result<Bytes, CommandError> {
        if let Some(subscriptions) = &self.subscriptions
            && let Some(existing) = subscriptions.topics.get(&(kind, name.clone()))
        {
            return Ok(existing.route.name.clone());
        }

        let reservation =
            self.node.shares.subscriptions.reserve(name.len() as u64 + SUBSCRIPTION_BYTES);
        Ok(reservation.ok_or_else(subscriptions_full)?.attach(Bytes::copy_from_slice(name)))
    }

    /// Ends subscriptions at a new barrier, and returns the confirmations. If `names` is empty, ends
    /// all subscriptions of this kind.
    pub(crate) fn unsubscribe(
        &mut self,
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
            return vec![confirmation(command, None, self.reported_count(kind))];
        }

        let mut ending = Vec::new();
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let topics = self.subscriptions.as_mut().map(|subscriptions| &mut subscriptions.topics);
            let removed = topics.and_then(|topics| topics.remove(&(kind, name.clone())));
            if let Some(removed) = removed {
                ending.push(removed);
                self.client.activity.add_subscriptions(kind, -1);
            }
            confirmations.push(confirmation(command, Some(name), self.reported_count(kind)));
        }

        self.add_barrier(ending);
        confirmations
    }

    /// Delays the confirmations until the other nodes count this connection's subscriptions, which
    /// they learn from this node's *announcement*. More input ends the wait, because a client that
    /// does not wait for its confirmations expects its next subscription to start at once.
    pub(crate) async fn wait_for_other_nodes(&mut self) {
        let Some(counts) = &self.node.channels.cluster else { return };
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

        if self.socket.input.is_empty() {
            tokio::select! {
                () = counts.wait_until_announced() => {}
                // An error recurs at the next read.
                _ = poll_fn(|cx| self.socket.poll_receive(cx)) => {}
                // Messages must not pile up while an unresponsive node delays the announcement.
                Some(()) = message => {}
            }
        }
    }

    /// Keeps the next replies from overtaking the messages that have been published so far.
    pub(crate) fn add_barrier(&mut self, ending: Vec<Arc<Subscription>>) {
        if let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref_mut() {
            barriers.add(Arc::clone(self.node), Arc::clone(mailbox), ending);
        }
    }

    pub(crate) fn has_barriers(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|all| !all.barriers.is_empty())
    }

    /// Returns whether a command must not run before the earlier replies have been sent.
    pub(crate) fn must_wait_for_barriers(&self, request: &RespRequest<'_>) -> bool {
        let Some(subscriptions) = &self.subscriptions else { return false };
        let can_defer =
            request.changes_subscriptions() || request.action() == Some(ConnectionAction::Ping);
        !can_defer || subscriptions.barriers.is_full()
    }

    /// Sends messages until all deferred replies have been sent.
    pub(crate) async fn wait_for_barriers(&mut self) -> io::Result<()> {
        loop {
            self.pass_open_barriers().await?;
            let mailbox = match self.mailbox() {
                Some(mailbox) if self.has_barriers() => mailbox,
                _ => return Ok(()),
            };

            self.deliver().await?;
            mailbox.wakeup.notified().await;
        }
    }

    /// Sends the messages before each open barrier and the replies after it. Returns whether any
    /// subscription has ended.
    pub(crate) async fn pass_open_barriers(&mut self) -> io::Result<bool> {
        let mut has_ended = false;
        while let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref_mut()
            && let Some(barrier) = barriers.pop_open()
        {
            has_ended |= !barrier.ending.is_empty();
            for ending in &barrier.ending {
                self.node.channels.unsubscribe(ending);
            }
            // The last messages of the ended subscriptions must precede this barrier's replies, so
            // they move ahead of any messages that are held back for a later confirmation.
            mailbox.release_cancelled(barriers.passed);

            // The mailbox only reports a missed message once its queue is empty, so request one
            // more message than it holds.
            let count = mailbox.len() + 1;
            self.deliver_up_to(count).await?;
            for reply in barrier.replies {
                self.socket.send(reply, self.client.version).await?;
            }

            self.count_passed_barrier();
        }
        Ok(has_ended)
    }

    /// Also drops the subscriber's state if nothing is left of it.
    fn count_passed_barrier(&mut self) {
        let Some(subscriptions) = &mut self.subscriptions else { return };
        subscriptions.barriers.passed += 1;
        if subscriptions.topics.is_empty() && subscriptions.barriers.is_empty() {
            self.subscriptions = None;
        }
    }

    /// Sends a limited number of messages, so that the connection's commands are not starved.
    pub(crate) async fn deliver(&mut self) -> io::Result<()> {
        self.deliver_up_to(ITERATION_COMMANDS_MAX).await
    }

    /// Sends up to `count` messages. Fails if the subscriber has missed a message, which closes the
    /// connection.
    async fn deliver_up_to(&mut self, count: usize) -> io::Result<()> {
        let Some(Subscriptions { mailbox, barriers, .. }) = self.subscriptions.as_deref() else {
            return Ok(());
        };

        for _ in 0..count {
            let next =
                mailbox.take(barriers.passed).map_err(|_| io::ErrorKind::ConnectionAborted)?;
            let Some(message) = next else { return Ok(()) };
            self.socket.send(message, self.client.version).await?;
        }

        // More messages may be queued, so make the main loop come back for them.
        mailbox.wakeup.notify_one();
        Ok(())
    }

    pub(crate) fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.subscriptions.as_ref().map(|subscriptions| Arc::clone(&subscriptions.mailbox))
    }
}

/// The approximate memory that a subscription uses in addition to its name.
const SUBSCRIPTION_BYTES: u64 = 512;

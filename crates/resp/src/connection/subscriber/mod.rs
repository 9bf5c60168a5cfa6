//! Implements `SUBSCRIBE` and its variants.
//!
//! A new subscription starts at the store's latest revision. The connection may also have *ending*
//! subscriptions, which the client has canceled but whose last messages have not been sent.
//! `SUBSCRIBE` does not wait for those. It gives them an end revision instead, so that they skip
//! later messages.
//!
//! A command such as `UNSUBSCRIBE` adds a *barrier* (`barriers.rs`), behind which all further
//! replies wait until the earlier messages have been sent. The barriers keep the ending
//! subscriptions.

pub(crate) mod barriers;

use std::{collections::HashMap, future::poll_fn, sync::Arc};

use bytes::Bytes;
use kvstore_service::{Caller, Permission, Session};
use kvstore_types::Revision;

use crate::{
    connection::{
        state::{RespConnection, Subscriptions},
        subscriber::barriers::Barriers,
    },
    data::glob::Glob,
    error::CommandError,
    handler::command::CommandResult,
    limits::{ANNOUNCEMENT_INTERVAL, SUBSCRIPTIONS_MAX},
    node::{
        channels::{PendingSubscriber, Subscription, SubscriptionKind, parse_channel},
        mailbox::{Mailbox, MessageRoute},
        memory_shares::subscriptions_full,
        notifications::is_notification_topic,
        tracking::options::INVALIDATION_CHANNEL,
    },
    protocol::reply::Reply,
};

/// The approximate memory that a subscription uses in addition to its name.
const SUBSCRIPTION_BYTES: u64 = 512;

impl RespConnection<'_> {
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

        // An ending subscription must still deliver each `PUBLISH` that has counted it. It can end
        // at the new start revision only if those commands finished before that revision was read,
        // so this must precede `start_delivery`, which reads it.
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

    /// Returns the ending subscriptions that no unfinished `PUBLISH` has counted as a receiver.
    fn ending_without_publishers(&self) -> Vec<Arc<Subscription>> {
        let Some(subscriptions) = &self.subscriptions else { return Vec::new() };
        let ending = subscriptions.barriers.ending();
        ending.filter(|subscription| subscription.publishers.is_empty()).cloned().collect()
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

    fn subscription_count(&self) -> usize {
        self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.topics.len())
    }

    /// Returns the number that a confirmation reports. As in Redis, shard channels are counted
    /// separately from channels and patterns.
    pub(super) fn reported_count(&self, kind: SubscriptionKind) -> usize {
        let shard_channels = self.client.activity.subscriptions(SubscriptionKind::ShardChannel);
        match kind {
            SubscriptionKind::ShardChannel => shard_channels,
            _ => self.subscription_count() - shard_channels,
        }
    }
}

pub(super) fn confirmation(
    command: &'static str,
    name: Option<Bytes>,
    subscriptions: usize,
) -> CommandResult {
    Ok(Reply::Push(vec![Reply::bulk(command), name.into(), Reply::count(subscriptions)]))
}

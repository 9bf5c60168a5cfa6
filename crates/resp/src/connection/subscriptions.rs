//! Implements `SUBSCRIBE` and related commands, and sends queued messages to a subscriber.

use std::{collections::HashMap, future::poll_fn, io, pin::pin, sync::Arc};

use bytes::Bytes;
use kvstore_service::{Caller, Permission, Session};

use crate::{
    connection::state::{RespConnection, Subscriptions},
    data::glob::Glob,
    error::CommandError,
    handler::command::CommandResult,
    limits::{ANNOUNCEMENT_INTERVAL, DELIVERY_WAIT_MAX, ITERATION_COMMANDS_MAX, SUBSCRIPTIONS_MAX},
    node::{
        channels::{SubscriptionKind, parse_channel},
        mailbox::Mailbox,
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
        let shard_channels =
            self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.shard_channels);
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
        (command, subscription_kind): (&'static str, SubscriptionKind),
        names: &[Bytes],
    ) -> Result<Vec<CommandResult>, CommandError> {
        if self.subscription_count() + names.len() > SUBSCRIPTIONS_MAX {
            return Err(format!(
                "ERR a connection cannot have more than {SUBSCRIPTIONS_MAX} subscriptions"
            )
            .into());
        }
        session.check(Permission::Read)?;
        for name in names {
            match subscription_kind {
                // The permission for a notification depends on its key.
                SubscriptionKind::Channel if is_notification_topic(name) => drop(Glob::new(name)?),
                SubscriptionKind::Channel | SubscriptionKind::ShardChannel => {
                    caller.check_key(Permission::Read, parse_channel(name)?.permission_key())?
                }
                SubscriptionKind::Pattern => drop(Glob::new(name)?),
            }
        }
        let channels = &self.node.channels;
        let notifications = match names.iter().any(|name| is_notification_topic(name)) {
            true => Some(channels.start_notifications(&self.node.service).await?),
            false => None,
        };
        let skip_earlier_messages = async {
            let pending = channels.start_delivery(session).await?;
            if let Some(pending) = &pending {
                channels.wait_until_delivered(pending.record).await;
            }
            Ok::<_, CommandError>(pending)
        };
        let pending = self.deliver_until(skip_earlier_messages).await.map_err(|_| {
            CommandError::text("TRYAGAIN the server could not deliver the earlier messages")
        })??;
        let mailbox = self
            .mailbox()
            .unwrap_or_else(|| Arc::new(Mailbox::new(self.node.reply_budget.clone())));
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let name = session
                .reserve(name.len() as u64 + SUBSCRIPTION_BYTES)?
                .attach(Bytes::copy_from_slice(name));
            let subscription = channels.subscribe(
                (pending.as_ref(), caller),
                (subscription_kind, name.clone()),
                (self.client.id, &mailbox),
            );
            if let Some(task) = notifications.as_ref().filter(|_| is_notification_topic(&name)) {
                subscription.notifications.get_or_init(|| Arc::clone(task));
            }
            let empty = || {
                Box::new(Subscriptions {
                    caller: Arc::clone(caller),
                    mailbox: Arc::clone(&mailbox),
                    topics: HashMap::new(),
                    shard_channels: 0,
                })
            };
            let subscriptions = self.subscriptions.get_or_insert_with(empty);
            if subscriptions
                .topics
                .insert((subscription_kind, name.clone()), subscription)
                .is_none()
            {
                subscriptions.shard_channels +=
                    usize::from(subscription_kind == SubscriptionKind::ShardChannel);
            }
            confirmations.push(confirmation(
                command,
                Some(name),
                self.reported_count(subscription_kind),
            ));
        }
        Ok(confirmations)
    }

    /// Sends every message for which `PUBLISH` has counted these subscriptions as receivers. Then
    /// removes the subscriptions and returns the confirmations. If `names` is empty, removes all
    /// subscriptions of this kind.
    pub(crate) async fn unsubscribe(
        &mut self,
        (command, subscription_kind): (&'static str, SubscriptionKind),
        mut names: Vec<Bytes>,
    ) -> io::Result<Vec<CommandResult>> {
        if names.is_empty() {
            let topics =
                self.subscriptions.iter().flat_map(|subscriptions| subscriptions.topics.keys());
            names.extend(
                topics.filter(|(kind, _)| *kind == subscription_kind).map(|(_, name)| name.clone()),
            );
        }
        if names.is_empty() {
            return Ok(vec![confirmation(command, None, self.reported_count(subscription_kind))]);
        }
        let subscription = |name: &Bytes| {
            self.subscriptions.as_ref()?.topics.get(&(subscription_kind, name.clone()))
        };
        let publishers: Vec<_> = names
            .iter()
            .filter_map(subscription)
            .map(|subscription| subscription.publishers.clone())
            .collect();
        for publishers in &publishers {
            publishers.close();
        }
        self.deliver_until(async {
            for publishers in &publishers {
                publishers.wait().await;
            }
        })
        .await?;
        self.deliver_committed().await?;
        names.iter().for_each(|name| {
            self.node.channels.unsubscribe(subscription_kind, name, self.client.id)
        });
        self.deliver_queued().await?;
        let confirm = |name: Bytes| {
            self.subscriptions.take_if(|subscriptions| {
                if subscriptions.topics.remove(&(subscription_kind, name.clone())).is_some() {
                    subscriptions.shard_channels -=
                        usize::from(subscription_kind == SubscriptionKind::ShardChannel);
                }
                subscriptions.topics.is_empty()
            });
            confirmation(command, Some(name), self.reported_count(subscription_kind))
        };
        Ok(names.into_iter().map(confirm).collect())
    }

    /// Delays the confirmations until the other nodes count this connection's subscriptions. More
    /// input ends the wait, because a client that does not wait for its confirmations expects its
    /// next subscription to start at once.
    pub(crate) async fn wait_for_other_nodes(&mut self) {
        let Some(counts) = &self.node.channels.cluster else { return };
        let mailbox = self.mailbox();
        let message = async {
            mailbox.as_ref()?.wakeup.notified().await;
            Some(())
        };
        if self.socket.input.is_empty() {
            tokio::select! {
                () = counts.wait_until_announced() => {}
                // An error recurs at the next read.
                _ = poll_fn(|cx| self.socket.poll_receive(cx)) => {}
                // Messages must not pile up while an unresponsive node delays the announcement.
                Some(()) = async { tokio::time::sleep(ANNOUNCEMENT_INTERVAL / 4).await; message.await } => {}
            }
        }
    }

    /// Sends the messages that this node has committed so far, so that the next reply does not
    /// overtake them. If the store is unreachable, this sends only the messages that are already
    /// queued, so the reply can overtake the others.
    pub(crate) async fn deliver_committed(&mut self) -> io::Result<()> {
        let node = self.node;
        if self.subscriptions.is_some() {
            self.deliver_until(async {
                if let Ok(record) = node.service.last_record().await {
                    node.channels.wait_until_delivered(record).await;
                }
            })
            .await?;
            self.deliver_queued().await?;
        }
        Ok(())
    }

    /// Sends a limited number of messages, so that the connection's commands are not starved.
    pub(crate) async fn deliver(&mut self) -> io::Result<()> {
        self.deliver_up_to(ITERATION_COMMANDS_MAX).await
    }

    async fn deliver_queued(&mut self) -> io::Result<()> {
        // The mailbox only reports a missed message once its queue is empty, so request one more
        // message than it holds.
        self.deliver_up_to(self.mailbox().map_or(0, |mailbox| mailbox.len() + 1)).await
    }

    /// Waits for `event` and keeps sending messages, because otherwise the connection would count
    /// as a slow subscriber.
    async fn deliver_until<T>(&mut self, event: impl Future<Output = T>) -> io::Result<T> {
        let mut event = pin!(async {
            let result = tokio::time::timeout(DELIVERY_WAIT_MAX, event).await;
            result.map_err(|_| io::ErrorKind::TimedOut.into())
        });
        let Some(mailbox) = self.mailbox() else { return event.await };
        loop {
            tokio::select! {
                biased;
                result = &mut event => return result,
                () = mailbox.wakeup.notified() => self.deliver().await?,
            }
        }
    }

    /// Sends up to `count` messages. Fails if the subscriber has missed a message, which closes the
    /// connection.
    async fn deliver_up_to(&mut self, count: usize) -> io::Result<()> {
        let Some(mailbox) = self.mailbox() else { return Ok(()) };
        for _ in 0..count {
            let Some(message) = mailbox.take().map_err(|_| io::ErrorKind::ConnectionAborted)?
            else {
                return Ok(());
            };
            self.socket.send(message, self.client.version).await?;
        }
        mailbox.wakeup.notify_one();
        Ok(())
    }

    fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.subscriptions.as_ref().map(|subscriptions| Arc::clone(&subscriptions.mailbox))
    }
}

/// The approximate memory that a subscription uses in addition to its name.
const SUBSCRIPTION_BYTES: u64 = 512;

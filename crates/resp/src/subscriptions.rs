//! A connection's subscriptions: SUBSCRIBE and its family, and sending the messages that wait for it.

use std::{collections::HashSet, io, sync::Arc};

use bytes::Bytes;
use kvstore_service::{Caller, Right, Session};

use crate::{
    channels::{Subscriber, Topic, message_key},
    command::Answer,
    connection::{Connection, Subscriptions},
    error::Failure,
    glob::Glob,
    limits::{SUBSCRIPTIONS_MAX, TURN_COMMANDS_MAX},
    reply::Reply,
};

fn confirmation(command: &'static str, name: Option<Bytes>, subscriptions: usize) -> Answer {
    Ok(Reply::Push(vec![Reply::bulk(command), name.into(), Reply::count(subscriptions)]))
}

impl Connection<'_> {
    fn subscription_count(&self) -> usize {
        self.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.topics.len())
    }

    /// Gives a confirmation for each name. A pattern gets the messages of those channels alone that the caller may read.
    pub(crate) fn subscribe(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        (command, topic): (&'static str, Topic),
        names: &[Bytes],
    ) -> Result<Vec<Answer>, Failure> {
        if self.subscription_count() + names.len() > SUBSCRIPTIONS_MAX {
            return Err(format!("ERR a connection has at most {SUBSCRIPTIONS_MAX} subscriptions").into());
        }
        session.check(Right::Read)?;
        for name in names {
            match topic {
                Topic::Channel => caller.check_key(Right::Read, &message_key(name, 0)?)?,
                Topic::Pattern => drop(Glob::new(name)?),
            }
        }
        let mailbox = self.subscriptions.as_ref().map(|subscriptions| Arc::clone(&subscriptions.mailbox)).unwrap_or_default();
        let subscriber = Subscriber { mailbox, caller: Arc::clone(caller), since: session.applied_revision() };
        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            let name = session.reserve(name.len() as u64 + SUBSCRIPTION_BYTES)?.hold(Bytes::copy_from_slice(name));
            self.node.channels.subscribe(session, (topic, name.clone()), (self.client.id, subscriber.clone()))?;
            let Subscriber { mailbox, caller, .. } = subscriber.clone();
            let subscriptions =
                self.subscriptions.get_or_insert_with(|| Box::new(Subscriptions { caller, mailbox, topics: HashSet::new() }));
            subscriptions.topics.insert((topic, name.clone()));
            confirmations.push(confirmation(command, Some(name), self.subscription_count()));
        }
        Ok(confirmations)
    }

    /// Without names it ends all subscriptions of the kind.
    pub(crate) fn unsubscribe(&mut self, (command, topic): (&'static str, Topic), mut names: Vec<Bytes>) -> Vec<Answer> {
        if names.is_empty() {
            let topics = self.subscriptions.iter().flat_map(|subscriptions| &subscriptions.topics);
            names.extend(topics.filter(|(kind, _)| *kind == topic).map(|(_, name)| name.clone()));
        }
        if names.is_empty() {
            return vec![confirmation(command, None, self.subscription_count())];
        }
        let confirm = |name: Bytes| {
            self.node.channels.unsubscribe(topic, &name, self.client.id);
            self.subscriptions
                .take_if(|subscriptions| subscriptions.topics.remove(&(topic, name.clone())) && subscriptions.topics.is_empty());
            confirmation(command, Some(name), self.subscription_count())
        };
        names.into_iter().map(confirm).collect()
    }

    /// Sends the messages that wait, a turn's worth of them. A subscriber that has missed one is disconnected.
    pub(crate) async fn deliver(&mut self) -> io::Result<()> {
        let Some(mailbox) = self.subscriptions.as_ref().map(|subscriptions| Arc::clone(&subscriptions.mailbox)) else { return Ok(()) };
        for _ in 0..TURN_COMMANDS_MAX {
            let Some(message) = mailbox.take().map_err(|_| io::ErrorKind::ConnectionAborted)? else { return Ok(()) };
            self.socket.send(message, self.client.version).await?;
        }
        mailbox.filled.notify_one();
        Ok(())
    }
}

/// What a subscription takes beside its name, about.
const SUBSCRIPTION_BYTES: u64 = 512;

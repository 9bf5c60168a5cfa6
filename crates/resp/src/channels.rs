//! Publish and subscribe on one node. A message is an entry that lives for a second, under `pubsub:<channel>:<number>`; one listener of
//! the change feed hands it to the node's subscribers. So it reaches all nodes in one order, and a token's prefixes hold for channels.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use kvstore_service::{Budget, Caller, Listener, ServiceError, Session};
use kvstore_types::{ChangeEvent, Entry, Key, Revision, limits::KEY_CHARS_MAX};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{databases::MESSAGES, error::Failure, escape, glob::Glob, limits::MAILBOX_BYTES_MAX, reply::Reply};

/// Room is left for the prefix, a colon and the number, which is below the keys of a batch.
const CHANNEL_CHARS_MAX: usize = KEY_CHARS_MAX - MESSAGES.len() - 6;
/// How long the listener outlives its last subscriber.
const LISTEN_WAIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The key of a message. The number tells those of one batch apart.
pub(crate) fn message_key(channel: &[u8], number: usize) -> Result<Key, Failure> {
    let text = (channel.len() <= CHANNEL_CHARS_MAX * 4).then(|| escape::to_text(channel));
    let key =
        text.filter(|text| text.chars().count() <= CHANNEL_CHARS_MAX).and_then(|text| Key::new(&format!("{MESSAGES}{text}:{number}")).ok());
    key.ok_or_else(|| format!("ERR a channel's name has at most {CHANNEL_CHARS_MAX} characters").into())
}

/// What can be subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    Channel,
    Pattern,
}

/// The messages that wait for a connection.
#[derive(Default)]
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    pub(crate) filled: Notify,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Reply>,
    bytes: usize,
    has_gap: bool,
}

/// A subscriber has missed a message, and is disconnected so that it knows.
pub(crate) struct Gap;

impl Mailbox {
    pub(crate) fn take(&self) -> Result<Option<Reply>, Gap> {
        let mut queue = self.queue.lock();
        let message = queue.messages.pop_front();
        queue.bytes -= message.as_ref().map_or(0, Reply::weight);
        if queue.has_gap { Err(Gap) } else { Ok(message) }
    }

    fn put(&self, message: Result<Reply, Gap>) {
        let mut queue = self.queue.lock();
        match message {
            Ok(message) if !queue.has_gap && queue.bytes < MAILBOX_BYTES_MAX => {
                queue.bytes += message.weight();
                queue.messages.push_back(message);
            }
            _ => *queue = Queue { has_gap: true, ..Queue::default() },
        }
        self.filled.notify_one();
    }
}

#[derive(Clone)]
pub(crate) struct Subscriber {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) caller: Arc<Caller>,
    /// Messages up to this revision were published before it subscribed.
    pub(crate) since: Revision,
}

/// The subscribers of a node.
#[derive(Default)]
pub(crate) struct Channels(Mutex<Registry>);

/// Subscribers by a name, then by the id of their connection.
type Subscribers = HashMap<Bytes, HashMap<u64, Subscriber>>;

#[derive(Default)]
struct Registry {
    channels: Subscribers,
    patterns: Subscribers,
    is_listening: bool,
}

impl Registry {
    const fn of(&mut self, topic: Topic) -> &mut Subscribers {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
        }
    }

    fn all(&self) -> impl Iterator<Item = (&u64, &Subscriber)> {
        self.channels.values().chain(self.patterns.values()).flatten()
    }
}

impl Channels {
    /// Each message that is published from now on reaches the subscriber. Over a store without a change feed there are none.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        session: &Session<'_>,
        (topic, name): (Topic, Bytes),
        (id, subscriber): (u64, Subscriber),
    ) -> Result<(), ServiceError> {
        let mut registry = self.0.lock();
        if !registry.is_listening && session.keeps_changes() {
            tokio::spawn(Arc::clone(self).listen(session.listen_for_all(MESSAGES)?, session.budget().clone()));
            registry.is_listening = true;
        }
        registry.of(topic).entry(name).or_default().entry(id).or_insert(subscriber);
        Ok(())
    }

    pub(crate) fn unsubscribe(&self, topic: Topic, name: &Bytes, id: u64) {
        let mut registry = self.0.lock();
        let subscribers = registry.of(topic);
        if subscribers.get_mut(name).is_some_and(|of_name| of_name.remove(&id).is_some() && of_name.is_empty()) {
            subscribers.remove(name);
        }
    }

    pub(crate) fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.0.lock().of(topic).keys().cloned().collect()
    }

    pub(crate) fn subscribers(&self, channel: &Bytes) -> usize {
        self.0.lock().channels.get(channel).map_or(0, HashMap::len)
    }

    pub(crate) fn subscriber_ids(&self) -> HashSet<u64> {
        self.0.lock().all().map(|(id, _)| *id).collect()
    }

    /// The subscribers that get a message, each with the pattern by which it does.
    pub(crate) fn receivers(&self, channel: &[u8], key: &Key) -> Vec<(Option<Bytes>, Subscriber)> {
        let registry = self.0.lock();
        let by_name = registry.channels.get(channel).map(|subscribers| (None, subscribers));
        let patterns = registry.patterns.iter().filter(|(pattern, _)| Glob::new(pattern).is_ok_and(|pattern| pattern.matches(channel)));
        let all = by_name.into_iter().chain(patterns.map(|(pattern, subscribers)| (Some(pattern), subscribers)));
        let all = all.flat_map(|(pattern, subscribers)| subscribers.values().map(move |subscriber| (pattern, subscriber)));
        all.filter(|(_, subscriber)| subscriber.caller.may_read(key))
            .map(|(pattern, subscriber)| (pattern.cloned(), subscriber.clone()))
            .collect()
    }

    async fn listen(self: Arc<Self>, mut listener: Listener, budget: Budget) {
        loop {
            let goes_on = match listener.next(LISTEN_WAIT).await {
                Ok(Some(page)) => {
                    for event in page.events {
                        if let ChangeEvent::Put(entry) = event {
                            self.deliver(&entry, &budget);
                        }
                    }
                    true
                }
                Err(error) if error.is_retryable() => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    true
                }
                Ok(None) | Err(_) => false,
            };
            let mut registry = self.0.lock();
            if !goes_on || registry.all().next().is_none() {
                registry.all().for_each(|(_, subscriber)| subscriber.mailbox.put(Err(Gap)));
                registry.is_listening = false;
                return;
            }
        }
    }

    fn deliver(&self, entry: &Entry, budget: &Budget) {
        let Some((channel, _)) = entry.key.as_str().strip_prefix(MESSAGES).and_then(|rest| rest.rsplit_once(':')) else { return };
        let (channel, text) = (Bytes::from(escape::to_bytes(channel)), entry.value.as_deref().unwrap_or_default());
        let mut copy = None;
        for (pattern, subscriber) in self.receivers(&channel, &entry.key) {
            if entry.header.revision <= subscriber.since {
                continue;
            }
            // A copy, or an unread message would keep its whole page of changes.
            let text = copy.get_or_insert_with(|| budget.reserve(text.len() as u64).map(|share| share.hold(Bytes::copy_from_slice(text))));
            let head = pattern.map_or_else(|| vec![Reply::bulk("message")], |pattern| vec![Reply::bulk("pmessage"), Reply::Bulk(pattern)]);
            let message = text.clone().map(|text| Reply::Push([head, vec![Reply::Bulk(channel.clone()), Reply::Bulk(text)]].concat()));
            subscriber.mailbox.put(message.ok_or(Gap));
        }
    }
}

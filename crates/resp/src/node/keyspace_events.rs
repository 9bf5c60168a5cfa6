//! Turns one change of a key into keyspace notifications, for `notifications.rs`.
//!
//! Redis's setting `notify-keyspace-events` has one letter for each flag. A *class* flag enables a
//! kind of event, such as `g` for generic commands, `x` for expiries and `$` for strings. Two more
//! flags select the channels. For example, deleting `a` in database 0 sends these messages:
//!
//! | Flag | Channel | Payload |
//! |---|---|---|
//! | `K` | `__keyspace@0__:a` | `del` |
//! | `E` | `__keyevent@0__:del` | `a` |

use bytes::Bytes;
use kvstore_structures::Audience;
use kvstore_types::{ChangeEvent, CollectionKind, Revision};

use crate::{
    data::{databases::DatabaseNumber, glob::Glob},
    error::CommandError,
    node::channels::{Channels, SubscriptionKind},
};

/// The events to which a client may subscribe. An eviction is sent as `del`, so a subscriber to
/// `evicted` is accepted only if the server has no cache.
const fn accepted_events(has_cache: bool) -> &'static [&'static str] {
    if has_cache { &["set", "del", "expired"] } else { &["set", "del", "expired", "evicted"] }
}

const NEVER_SENT: &str = "ERR this keyspace event is never sent; subscribe to set, del or expired \
    instead, as in __keyevent@0__:set, which covers every write that leaves its key in place";

/// Fails if a channel or a pattern asks only for notifications that are never sent.
pub(crate) fn check_topic(
    kind: SubscriptionKind,
    topic: &[u8],
    has_cache: bool,
) -> Result<(), CommandError> {
    if let Some(name) = topic.strip_prefix(b"__keyspace@0__:") {
        return DatabaseNumber::default().check_name(name);
    }
    if !topic.starts_with(b"__keyevent") {
        return Ok(());
    }

    let pattern = if kind == SubscriptionKind::Pattern { Some(Glob::new(topic)?) } else { None };
    let mut channels = DatabaseNumber::all().flat_map(|database| {
        accepted_events(has_cache)
            .iter()
            .map(move |event| channel_name("keyevent", database, event.as_bytes()))
    });
    let is_sent = match pattern {
        Some(pattern) => channels.any(|channel| pattern.matches(&channel)),
        None => channels.any(|channel| channel == topic),
    };

    if !is_sent {
        return Err(CommandError::over_limit("keyspace events", NEVER_SENT.into()));
    }
    Ok(())
}

impl Channels {
    pub(super) async fn notify_of(
        &self,
        event: &ChangeEvent,
        original_name: Option<Bytes>,
        round: u64,
    ) {
        let (event_name, classes) = name_and_classes(event);
        let flags = self.event_flags();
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

        let mut receivers = self.receivers_for_delivery(&channel, Audience::Ordinary, event.key());
        // Keep the subscriptions that asked for notifications and were active at this revision.
        receivers.retain(|subscription| {
            subscription.notifications.get().is_some() && subscription.covers(revision)
        });
        self.deliver(receivers, channel, payload, round).await;
    }
}

/// Returns the name of an event, and the flags of `notify-keyspace-events` that can enable it. A
/// change does not record its command, so every put is a `set` event, even for a collection.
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

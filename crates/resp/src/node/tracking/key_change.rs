//! A change from the feed, and what it means for a connection that has read its key.

use kvstore_types::{ChangeEvent, CollectionKind, Key, Revision, Timestamp};

use super::{tracked_keys::Reader, tracking_client::TrackingClient};

/// A write or an expiry.
pub(super) struct KeyChange {
    pub(super) key: Key,
    /// The revision of the entry that the change has stored, if any.
    pub(super) stored: Option<Revision>,
    /// The revision of the write, if `NOLOOP` may skip it for the connection that made it.
    pub(super) skippable_write: Option<Revision>,
    pub(super) expires_at: Option<Timestamp>,
}

pub(super) struct Effect {
    /// Whether an invalidation is queued.
    pub(super) notifies: bool,
    /// Whether later changes are no longer reported, until the connection reads the key again.
    pub(super) ends_tracking: bool,
}

impl KeyChange {
    pub(super) fn of(event: &ChangeEvent) -> Self {
        let removal = Self {
            key: event.key().clone(),
            stored: None,
            skippable_write: None,
            expires_at: None,
        };

        match event {
            ChangeEvent::Expired { .. } => removal,
            ChangeEvent::Deleted { revision, .. } => {
                Self { skippable_write: Some(*revision), ..removal }
            }
            ChangeEvent::Put(entry) => {
                // The write may have given a field a deadline, which only a new read can find.
                let kind = CollectionKind::of(entry.media_type.as_ref());
                let may_have_field_ttls = kind == Some(CollectionKind::Hash);

                let stored = Some(entry.header.revision);
                let skippable_write = if may_have_field_ttls { None } else { stored };
                Self { stored, skippable_write, expires_at: entry.header.expires_at, ..removal }
            }
        }
    }

    /// `client` is `None` if the reader's connection no longer tracks keys.
    pub(super) fn effect_on(&self, reader: &Reader, client: Option<&TrackingClient>) -> Effect {
        let Some(client) = client else { return Effect { notifies: false, ends_tracking: true } };

        // The feed can lag behind reads, so the client may already have the result of this change.
        if self.stored.is_some() && self.stored == reader.revision {
            return Effect { notifies: false, ends_tracking: false };
        }

        // If the write turns out to be the client's own, the client is not told of it and may cache
        // the value that it has written.
        let may_be_skipped = self.skippable_write.is_some() && client.may_skip_change();
        Effect { notifies: !reader.gets_broadcast, ends_tracking: !may_be_skipped }
    }
}

//! Buffers the elements of the Redis collection that is being imported, and sends an append
//! whenever the buffer is full. The first append replaces the key, and the later ones extend it.

use kvstore_client::AppendOptions;
use kvstore_types::{CollectionKind, Expiry, GroupRecord};
use serde_json::value::RawValue;

use super::{
    elements::{format_id, json_array},
    item_json::TargetKey,
    visitor::{CollectionTrailer, RedisElement, StreamEntryId},
};
use crate::{
    import::{
        batcher::Batcher,
        record::{ParsedLine, SourceRecord, append::AppendRequest, field_ttls::FieldTtls},
    },
    limits::{
        FIELD_DEADLINE_MILLIS_MAX, IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX,
        REDIS_INLINE_BYTES_MAX, REDIS_INLINE_ELEMENTS_MAX, REDIS_INLINE_HASH_BYTES_MAX,
    },
};

pub(super) struct OpenCollection {
    pub(super) target: TargetKey,
    pub(super) kind: CollectionKind,
    /// The elements that have not been sent.
    pub(super) elements: Vec<RedisElement>,
    element_bytes: usize,
    groups: Vec<GroupRecord>,
    /// The ID of the last stream entry that has arrived, or `0-0` if there is none.
    last_entry_id: StreamEntryId,
    sent: SentElements,
    field_ttls: FieldTtls,
    /// Whether the deadline of any field was reduced to the maximum.
    pub(super) has_clamped_deadline: bool,
}

/// What the earlier appends have stored under the key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SentElements {
    Nothing,
    /// The elements that precede the buffered ones.
    Beginning,
    /// Elements from before a restart, which the next append must replace.
    Outdated,
}

impl OpenCollection {
    pub(super) const fn new(target: TargetKey, kind: CollectionKind) -> Self {
        Self {
            target,
            kind,
            elements: Vec::new(),
            element_bytes: 0,
            groups: Vec::new(),
            last_entry_id: (0, 0),
            sent: SentElements::Nothing,
            field_ttls: FieldTtls::Absent,
            has_clamped_deadline: false,
        }
    }

    pub(super) fn add_element(
        &mut self,
        mut element: RedisElement,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        if let RedisElement::ExpiringField(_, _, deadline) = &mut element {
            self.field_ttls = FieldTtls::Present;
            if *deadline > FIELD_DEADLINE_MILLIS_MAX {
                *deadline = FIELD_DEADLINE_MILLIS_MAX;
                self.has_clamped_deadline = true;
            }
        }

        let is_full = self.elements.len() >= IMPORT_BATCH_ITEMS_MAX
            || self.element_bytes + element.bytes() > IMPORT_BATCH_BYTES_MAX;
        if is_full && !self.elements.is_empty() {
            self.send_buffered(batcher)?;
        }

        if let RedisElement::Entry(id, _) = &element {
            self.last_entry_id = *id;
        }
        self.element_bytes += element.bytes();
        self.elements.push(element);
        Ok(())
    }

    pub(super) fn add_group_record(
        &mut self,
        record: GroupRecord,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        if self.groups.len() >= IMPORT_BATCH_ITEMS_MAX {
            self.send_buffered(batcher)?;
        }
        self.groups.push(record);
        Ok(())
    }

    /// Discards the elements so far, so that the collection can be read again.
    pub(super) fn restart(&mut self) {
        self.elements.clear();
        self.element_bytes = 0;
        if self.has_sent() {
            self.sent = SentElements::Outdated;
        }
    }

    pub(super) fn has_sent(&self) -> bool {
        self.sent != SentElements::Nothing
    }

    pub(super) fn fits_in_one_entry(&self) -> bool {
        if self.has_sent() || !self.groups.is_empty() || self.field_ttls != FieldTtls::Absent {
            return false;
        }
        if self.kind == CollectionKind::Hash {
            return self.element_bytes <= REDIS_INLINE_HASH_BYTES_MAX;
        }
        self.element_bytes <= REDIS_INLINE_BYTES_MAX
            && self.elements.len() <= REDIS_INLINE_ELEMENTS_MAX
    }

    /// Returns the last ID of a stream, which is greater than that of its last entry if entries
    /// were deleted. Returns `None` for any other collection.
    pub(super) fn stream_last_id(&self, trailer: CollectionTrailer) -> Option<StreamEntryId> {
        if self.kind != CollectionKind::Stream {
            return None;
        }
        Some(self.last_entry_id.max(trailer.last_id.unwrap_or_default()))
    }

    pub(super) fn send_buffered(&mut self, batcher: &mut Batcher) -> anyhow::Result<()> {
        self.send_append(AppendOptions::default(), batcher)
    }

    /// Sends the final append, which also sets the last ID of a stream.
    pub(super) fn send_last(
        &mut self,
        trailer: CollectionTrailer,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        let mut options = AppendOptions::default();
        options.last_id = self.stream_last_id(trailer).map(format_id);
        self.send_append(options, batcher)
    }

    fn send_append(
        &mut self,
        mut options: AppendOptions,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        let json = String::from_utf8(json_array(&self.elements))?;
        let elements = RawValue::from_string(json)?;
        self.elements.clear();
        self.element_bytes = 0;

        options.replace = self.sent != SentElements::Beginning;
        options.condition = self.target.condition;
        options.groups = std::mem::take(&mut self.groups);
        options.redis_name.clone_from(&self.target.redis_name);
        options.expiry = Expiry::Set(self.target.expiry);

        // All appends of a collection count as one item of the source, but the batcher counts each.
        if self.has_sent() {
            batcher.totals.lines -= 1;
        }
        self.sent = SentElements::Beginning;

        let request = AppendRequest {
            key: self.target.key.clone(),
            kind: self.kind,
            arrays: vec![elements],
            options,
            has_expired: false,
            field_ttls: self.field_ttls,
        };
        batcher.push(SourceRecord::from_entry(ParsedLine::Append(Box::new(request))))
    }
}

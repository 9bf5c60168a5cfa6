//! Encodes a head. `head/mod.rs` shows the format.

use std::io::Write as _;

use bytes::Bytes;
use kvstore_types::CollectionKind;

use super::{GroupsHead, HeadBody, PAGED_START, PagedHead, REMINDER_START, ReminderState};
use crate::formats::element::format_stream_id;

/// The fields of a [`CollectionHead`](super::CollectionHead), borrowed from an open collection.
pub(crate) struct HeadFields<'a> {
    pub(crate) body: &'a HeadBody,
    pub(crate) last_key: u128,
    pub(crate) groups: Option<GroupsHead>,
    pub(crate) reminder: ReminderState,
}

impl HeadFields<'_> {
    pub(crate) fn encode(&self, kind: CollectionKind) -> Bytes {
        let mut out = Vec::with_capacity(if self.groups.is_some() { 256 } else { 160 });
        match self.body {
            HeadBody::Inline(elements) => {
                put_number(&mut out, "{\"length\":", elements.len());
                out.extend_from_slice(b",\"elements\":[");
                out.reserve(elements.text().len() + 64);
                out.extend_from_slice(elements.text());
                out.push(b']');
            }
            HeadBody::Paged(PagedHead { tree, length, bytes, last_part }) => {
                out.extend_from_slice(PAGED_START.as_bytes());
                out.extend_from_slice(tree.as_str().as_bytes());
                put_number(&mut out, "\",\"length\":", *length);
                put_number(&mut out, ",\"bytes\":", *bytes);
                // The other name keeps a version without consumer groups from decoding the head.
                let parts = if self.groups.is_some() { ",\"parts\":" } else { ",\"last_part\":" };
                put_number(&mut out, parts, *last_part);
                if matches!(kind, CollectionKind::Set | CollectionKind::Hash) {
                    put_number(&mut out, ",\"last_member\":", self.last_key);
                }
            }
        }

        // Writing to memory cannot fail.
        if kind == CollectionKind::Stream {
            let _ = write!(out, ",\"last_id\":\"{}\"", format_stream_id(self.last_key));
        }
        if let Some(GroupsHead { tree, count, last_part, counters }) = &self.groups {
            let tree = tree.as_str();
            let added = counters.entries_added;
            let deleted = format_stream_id(counters.max_deleted_id);
            let _ = write!(out, r#","groups":[{count},"{tree}",{last_part},{added},"{deleted}"]"#);
        }
        if let ReminderState::Written(time) = self.reminder {
            put_number(&mut out, REMINDER_START, time.as_millis());
        }

        out.push(b'}');
        out.into()
    }
}

#[inline(always)]
fn put_number(out: &mut Vec<u8>, prefix: &str, number: impl itoa::Integer) {
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

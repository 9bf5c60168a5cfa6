//! The JSON form of a head.
//!
//! A client may store an inline head, whereas only the server writes a paged one. The head of a
//! stream also has `last_id`.
//!
//! ```text
//! inline  {"length":2,"elements":["a","b"]}
//! paged   {"tree":"<32 hexadecimal digits>","length":500,"bytes":9000,"last_part":7}
//! ```
//!
//! A stream that has had a consumer group is always paged. Its head has `groups`, and `parts` in
//! place of `last_part`. A version without consumer groups cannot decode that head, so it neither
//! rewrites it without the groups nor collects its trees.
//!
//! The head of a hash with field TTLs ends with `reminder`, the time in milliseconds before which
//! no field expires. Such a head may be inline. Only the server writes it, and a version without
//! field TTLs cannot decode it either.
//!
//! These optional fields follow the fields above, in this order:
//!
//! ```text
//! paged set or hash   "last_member":<the highest insertion counter>
//! stream              "last_id":"5-0"
//! consumer groups     "groups":[<count>,"<tree>",<last part>,<entries added>,"<max deleted ID>"]
//! field TTLs          "reminder":<time>
//! ```

pub(crate) mod client_heads;
mod decode;
pub(crate) mod encode;
pub(crate) mod expiry;

use bytes::Bytes;
use kvstore_types::{CollectionKind, MediaType};

use super::{element::deadline::FieldDeadline, inline::InlineElements};
use crate::hidden::part_keys::TreeId;

pub(crate) const PAGED_START: &str = "{\"tree\":\"";
const REMINDER_START: &str = ",\"reminder\":";

#[derive(Debug, Clone)]
pub struct CollectionHead {
    pub body: HeadBody,
    /// The highest sort key that has been assigned. For a stream, this is an ID. For a set or a
    /// hash, this is an insertion counter. Lists and sorted sets do not use this field.
    pub(crate) last_key: u128,
    pub(crate) groups: Option<GroupsHead>,
    pub(crate) reminder: ReminderState,
}

/// Names the parts that hold a stream's consumer groups. They have a separate tree ID, because a
/// trim can replace the tree of the entries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupsHead {
    pub(crate) tree: TreeId,
    pub(crate) count: u64,
    pub(crate) last_part: u64,
    pub(crate) counters: StreamCounters,
}

/// The state of a hash's [reminders](crate::collections::field_ttls::reminders), as far as its
/// head knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReminderState {
    /// The collection is not a hash with field TTLs.
    Unused,
    /// A reminder must be written when the hash is saved. This state is never stored.
    Missing,
    /// A reminder has been written for this time. No field has an earlier deadline.
    Written(FieldDeadline),
}

/// The statistics from which the lag of a consumer group is computed.
#[derive(Debug, Clone, Copy)]
pub struct StreamCounters {
    pub entries_added: u64,
    /// The highest ID that was deleted other than by a trim.
    pub max_deleted_id: u128,
}

#[derive(Debug, Clone)]
pub enum HeadBody {
    Inline(InlineElements),
    Paged(PagedHead),
}

#[derive(Debug, Clone, Copy)]
pub struct PagedHead {
    pub tree: TreeId,
    pub(crate) length: u64,
    /// The sum of the elements' sizes.
    pub(crate) bytes: u64,
    /// The highest number of a page or overflow value that has been used.
    pub(crate) last_part: u64,
}

/// Returns whether a stored value is the head of a paged collection.
#[must_use]
#[inline]
pub fn is_paged_head(media_type: Option<&MediaType>, bytes: &[u8]) -> bool {
    CollectionKind::of(media_type).is_some() && bytes.starts_with(PAGED_START.as_bytes())
}

/// Returns whether a stored value is the head of a hash that uses field TTLs.
#[must_use]
pub fn has_field_ttls(media_type: Option<&MediaType>, bytes: &Bytes) -> bool {
    CollectionKind::of(media_type) == Some(CollectionKind::Hash)
        && CollectionHead::decode(CollectionKind::Hash, bytes)
            .is_ok_and(|head| head.uses_field_ttls())
}

impl CollectionHead {
    pub(crate) const EMPTY: Self =
        Self { body: HeadBody::EMPTY, last_key: 0, groups: None, reminder: ReminderState::Unused };

    pub fn element_count(&self) -> u64 {
        self.body.len()
    }

    /// Returns the total size of the elements of a paged collection, or `None` if it is inline.
    pub fn paged_bytes(&self) -> Option<u64> {
        self.paged().map(|paged| paged.bytes)
    }

    pub const fn uses_field_ttls(&self) -> bool {
        !matches!(self.reminder, ReminderState::Unused)
    }

    /// Returns the trees that belong to the collection.
    pub fn trees(&self) -> impl Iterator<Item = TreeId> {
        let element_tree = self.paged().map(|paged| paged.tree);
        element_tree.into_iter().chain(self.groups.map(|groups| groups.tree))
    }

    pub(crate) const fn paged(&self) -> Option<&PagedHead> {
        self.body.paged()
    }
}

impl HeadBody {
    pub(crate) const EMPTY: Self = Self::Inline(InlineElements::EMPTY);

    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Inline(elements) => elements.len() as u64,
            Self::Paged(paged) => paged.length,
        }
    }

    /// Returns the sum of the elements' sizes, or `None` if an inline element is corrupt.
    pub(crate) fn element_bytes(&self, kind: CollectionKind) -> Option<u64> {
        match self {
            Self::Inline(elements) => {
                (0..elements.len()).map(|index| Some(elements.get(kind, index)?.size(kind))).sum()
            }
            Self::Paged(paged) => Some(paged.bytes),
        }
    }

    /// Returns the size of a hash as a JSON object. The size of each element includes a comma, of
    /// which the last one stands for the closing brace, so only the opening brace is missing.
    pub fn document_bytes(&self) -> Option<u64> {
        Some(self.element_bytes(CollectionKind::Hash)?.saturating_add(1))
    }

    pub(crate) const fn paged(&self) -> Option<&PagedHead> {
        if let Self::Paged(paged) = self { Some(paged) } else { None }
    }
}

//! Decodes a head. `head/mod.rs` shows the format.
//!
//! Heads are decoded for every command, so the server's own layout is matched byte by byte. Each
//! `take_` function removes its text from the front of `rest`, and returns `None` if that text is
//! missing or malformed.

use bytes::Bytes;
use kvstore_types::CollectionKind;

use super::{
    CollectionHead, GroupsHead, HeadBody, PAGED_START, PagedHead, REMINDER_START, ReminderState,
    StreamCounters, client_heads::parse_inline,
};
use crate::{
    formats::{
        element::{DEFAULT_SEQUENCE, deadline::FieldDeadline, parse_stream_id},
        inline::InlineElements,
    },
    hidden::part_keys::TreeId,
};

impl CollectionHead {
    /// Decodes a head with the first of three parsers that applies. `decode_paged` and `split`
    /// accept only the exact layout of `encode.rs`. `parse_inline` is a slower JSON parser for an
    /// inline head that a client has stored in another layout, for example with whitespace.
    pub fn decode(kind: CollectionKind, bytes: &Bytes) -> Result<Self, String> {
        if let Some(rest) = bytes.strip_prefix(PAGED_START.as_bytes()) {
            return Self::decode_paged(kind, rest).ok_or_else(|| "it is malformed".into());
        }
        if let Some(head) = Self::split(kind, bytes, None) {
            return Ok(head);
        }

        let (elements, last_key) = parse_inline(kind, bytes)?;
        let body = HeadBody::Inline(InlineElements::new(kind, &elements));
        Ok(Self { body, last_key, ..Self::EMPTY })
    }

    /// Every version has written paged heads in the layout of `encode.rs`.
    fn decode_paged(kind: CollectionKind, mut json: &[u8]) -> Option<Self> {
        // The caller has already removed `PAGED_START`, so the tree ID has no prefix.
        let rest = &mut json;
        let tree = TreeId::parse(take_string(rest, b"")?)?;
        let length = take_number(rest, b",\"length\":")?;
        let bytes = take_number(rest, b",\"bytes\":")?;
        // A stream with consumer groups calls this field `parts`, so that a version without groups
        // cannot decode its head.
        let last_part =
            take_number(rest, b",\"last_part\":").or_else(|| take_number(rest, b",\"parts\":"))?;

        // `last_key` is the highest sort key so far: a stream's last ID, or the insertion counter of
        // a set or a hash.
        let last_key = match kind {
            CollectionKind::Stream => {
                let id = take_string(rest, b",\"last_id\":\"")?;
                parse_stream_id(id.as_bytes(), DEFAULT_SEQUENCE)?
            }
            CollectionKind::Set | CollectionKind::Hash => {
                take_number(rest, b",\"last_member\":")?.into()
            }
            // Lists and sorted sets have no insertion counter.
            _ => take_number(rest, b",\"last_member\":").unwrap_or(0).into(),
        };
        let groups = match rest.strip_prefix(b",\"groups\":[") {
            Some(array) => {
                *rest = array;
                Some(GroupsHead::take(rest)?)
            }
            None => None,
        };

        let reminder = match kind {
            CollectionKind::Hash if *rest != b"}" => take_reminder(rest)?,
            _ => ReminderState::Unused,
        };

        let body = HeadBody::Paged(PagedHead { tree, length, bytes, last_part });
        (*rest == b"}").then_some(Self { body, last_key, groups, reminder })
    }

    /// Finds the boundaries of an inline head's elements without decoding the elements. Returns
    /// `None` unless the head has the layout of `encode.rs`. A caller that already has the
    /// elements of this head passes them as `cached_elements`, which saves the search.
    pub(crate) fn split(
        kind: CollectionKind,
        bytes: &Bytes,
        cached_elements: Option<InlineElements>,
    ) -> Option<Self> {
        // The length sizes an allocation, so a corrupt head must not make it large. No valid inline
        // head has more than 255 elements.
        let mut rest = &bytes[..];
        let length = take_number(&mut rest, b"{\"length\":")?;
        let length = usize::from(u8::try_from(length).ok()?);
        let array = bytes.slice_ref(rest.strip_prefix(b",\"elements\":[")?);

        let (elements, mut rest) = match cached_elements {
            Some(elements) => {
                let rest = array.strip_prefix(elements.text())?.strip_prefix(b"]")?;
                (elements, rest)
            }
            None => InlineElements::split(&array, length)?,
        };

        let reminder = match kind {
            CollectionKind::Hash => take_reminder(&mut rest)?,
            _ => ReminderState::Unused,
        };
        let last_key = match (kind, rest) {
            (CollectionKind::Stream, _) => {
                let id = rest.strip_prefix(b",\"last_id\":\"")?.strip_suffix(b"\"}")?;
                parse_stream_id(id, DEFAULT_SEQUENCE)?
            }
            // An inline head stores no insertion counters, so its elements are numbered from 1.
            (CollectionKind::Set | CollectionKind::Hash, b"}") => length as u128,
            (_, b"}") => 0,
            _ => return None,
        };

        if elements.len() != length {
            return None;
        }
        Some(Self { body: HeadBody::Inline(elements), last_key, groups: None, reminder })
    }
}

impl GroupsHead {
    /// Decodes the array in a head, from after its opening bracket.
    fn take(rest: &mut &[u8]) -> Option<Self> {
        let count = take_number(rest, b"")?;
        let tree = TreeId::parse(take_string(rest, b",\"")?)?;
        let last_part = take_number(rest, b",")?;
        let entries_added = take_number(rest, b",")?;
        let max_deleted_text = take_string(rest, b",\"")?;
        let max_deleted_id = parse_stream_id(max_deleted_text.as_bytes(), DEFAULT_SEQUENCE)?;
        *rest = rest.strip_prefix(b"]")?;

        let counters = StreamCounters { entries_added, max_deleted_id };
        Some(Self { tree, count, last_part, counters })
    }
}

fn take_reminder(rest: &mut &[u8]) -> Option<ReminderState> {
    let millis = take_number(rest, REMINDER_START.as_bytes())?;
    FieldDeadline::from_millis(millis).map(ReminderState::Written)
}

/// Removes a prefix and the number after it. If it fails, `rest` is unchanged.
#[inline(always)]
fn take_number(rest: &mut &[u8], prefix: &[u8]) -> Option<u64> {
    let text = rest.strip_prefix(prefix)?;
    let length = text.iter().position(|byte| !byte.is_ascii_digit()).filter(|at| *at > 0)?;
    let (digits, after) = text.split_at(length);

    // The low four bits of an ASCII digit are its value.
    let mut number = 0_u64;
    for digit in digits {
        number = number.checked_mul(10)?.checked_add((digit & 15).into())?;
    }

    *rest = after;
    Some(number)
}

/// Removes a prefix, the string after it and its closing quote.
fn take_string<'a>(rest: &mut &'a [u8], prefix: &[u8]) -> Option<&'a str> {
    let text = rest.strip_prefix(prefix)?;
    let (string, after) = text.split_at(memchr::memchr(b'"', text)?);
    *rest = after.get(1..)?;
    std::str::from_utf8(string).ok()
}

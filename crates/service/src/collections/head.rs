//! The JSON form of a *head*, which is the value that is stored under a collection's key.
//!
//! An *inline* head contains the elements, and a client may store one. A *paged* head names a tree
//! of hidden entries (*parts*) that hold the elements, and only the server writes it. The head of a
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

use std::{collections::HashSet, io::Write as _};

use bytes::Bytes;
use kvstore_types::{CollectionKind, Entry, MediaType};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    element::{Element, format_stream_id, parse_stream_id},
    field_deadline::FieldDeadline,
    inline::InlineElements,
    part_keys::TreeId,
    reminder_state::ReminderState,
};
use crate::limits::{INLINE_ELEMENTS_MAX, INLINE_HEAD_BYTES_MAX};

const PAGED_START: &str = "{\"tree\":\"";
const REMINDER_START: &str = ",\"reminder\":";
/// The sequence number of a stream ID that has only milliseconds, so that `5` means `5-0`.
const DEFAULT_SEQUENCE: u64 = 0;

#[derive(Debug, Clone)]
pub(super) struct CollectionHead {
    pub(super) body: HeadBody,
    /// The highest sort key that has been assigned. For a stream, this is an ID. For a set or a
    /// hash, this is an *insertion counter*, which numbers the members in the order of their
    /// arrival. Lists and sorted sets do not use this field.
    pub(super) last_key: u128,
    pub(super) groups: Option<GroupsHead>,
    pub(super) reminder: ReminderState,
}

/// Names the parts that hold a stream's consumer groups. They have a separate tree ID, because a
/// trim can replace the tree of the entries.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupsHead {
    pub(super) tree: TreeId,
    pub(super) count: u64,
    pub(super) last_part: u64,
    pub(super) counters: StreamCounters,
}

/// The statistics from which the lag of a consumer group is computed.
#[derive(Debug, Clone, Copy)]
pub struct StreamCounters {
    pub entries_added: u64,
    /// The highest ID that was deleted other than by a trim.
    pub max_deleted_id: u128,
}

#[derive(Debug, Clone)]
pub(super) enum HeadBody {
    Inline(InlineElements),
    Paged(PagedHead),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PagedHead {
    pub(super) tree: TreeId,
    pub(super) length: u64,
    /// The sum of the elements' sizes.
    pub(super) bytes: u64,
    /// The highest number of a page or overflow value that has been used.
    pub(super) last_part: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InlineJson<'a> {
    length: usize,
    #[serde(borrow)]
    elements: Vec<&'a RawValue>,
    last_id: Option<&'a str>,
}

/// The amount of data in a collection, which does not depend on how it is stored.
pub(crate) struct CollectionSize {
    pub(crate) length: u64,
    pub(crate) bytes: u64,
    pub(crate) is_paged: bool,
    /// The last ID of a stream that has consumer groups.
    pub(crate) grouped_last_id: Option<u128>,
}

impl CollectionSize {
    pub(crate) fn of_entry(entry: &Entry) -> Option<Self> {
        Self::of_head(CollectionKind::of(entry.media_type.as_ref())?, entry.value.as_ref()?)
    }

    pub(crate) fn of_head(kind: CollectionKind, head: &[u8]) -> Option<Self> {
        let head = CollectionHead::decode(kind, &Bytes::copy_from_slice(head)).ok()?;
        Some(Self {
            length: head.len(),
            bytes: head.element_bytes(kind)?,
            is_paged: head.paged().is_some(),
            grouped_last_id: head.groups.map(|_| head.last_key),
        })
    }
}

/// Returns whether a stored value is the head of a paged collection.
pub(crate) fn is_paged_head(media_type: Option<&MediaType>, bytes: &[u8]) -> bool {
    CollectionKind::of(media_type).is_some() && bytes.starts_with(PAGED_START.as_bytes())
}

/// Returns whether a stored value is the head of a hash that uses field TTLs.
#[must_use]
pub fn has_field_ttls(media_type: Option<&MediaType>, bytes: &Bytes) -> bool {
    CollectionKind::of(media_type) == Some(CollectionKind::Hash)
        && CollectionHead::decode(CollectionKind::Hash, bytes)
            .is_ok_and(|head| head.uses_field_ttls())
}

/// Checks a head that a client wants to store.
pub(crate) fn check_inline_head(kind: CollectionKind, bytes: &[u8]) -> Result<(), String> {
    if bytes.len() > INLINE_HEAD_BYTES_MAX {
        return Err(format!("it is larger than {INLINE_HEAD_BYTES_MAX} bytes"));
    }
    if bytes.starts_with(PAGED_START.as_bytes()) {
        return Err("it refers to stored elements instead of containing them".into());
    }

    if kind == CollectionKind::Hash {
        return Err("a hash must be stored as a JSON object".into());
    }

    let (elements, last_key) = parse_inline(kind, bytes)?;
    if elements.len() > INLINE_ELEMENTS_MAX {
        return Err(format!("it has more than {INLINE_ELEMENTS_MAX} elements"));
    }

    if elements.is_empty() && kind != CollectionKind::Stream {
        return Err("only a stream can be empty".into());
    }

    let checked = match kind {
        CollectionKind::Stream => check_stream_ids(&elements, last_key),
        CollectionKind::List => Ok(()),
        _ => check_members(&elements),
    };
    checked.map_err(String::from)
}

fn check_stream_ids(entries: &[Element], last_id: u128) -> Result<(), &'static str> {
    let mut previous = 0;
    for entry in entries {
        if entry.sort_key <= previous || entry.sort_key > last_id {
            return Err("its IDs must increase and must not exceed last_id");
        }
        previous = entry.sort_key;
    }
    Ok(())
}

/// Checks the elements of a set or a sorted set.
fn check_members(elements: &[Element]) -> Result<(), &'static str> {
    let mut members = HashSet::new();
    for element in elements {
        let is_new = members.insert(&element.payload);
        if !is_new {
            return Err("its members must be distinct");
        }
    }

    if !elements.is_sorted_by_key(|element| (element.sort_key, &element.payload)) {
        return Err("it must be sorted by score and then by member");
    }
    Ok(())
}

impl CollectionHead {
    pub(super) const EMPTY: Self = Self {
        body: HeadBody::Inline(InlineElements::EMPTY),
        last_key: 0,
        groups: None,
        reminder: ReminderState::Unused,
    };

    /// Decodes a head with the first of three parsers that applies. `decode_paged` and `split`
    /// accept only the exact layout of `encode`. `parse_inline` is a slower JSON parser for an
    /// inline head that a client has stored in another layout, for example with whitespace.
    pub(super) fn decode(kind: CollectionKind, bytes: &Bytes) -> Result<Self, String> {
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

    /// Every version has written paged heads in the layout of [`Self::encode`].
    fn decode_paged(kind: CollectionKind, mut json: &[u8]) -> Option<Self> {
        // Each step removes its text from the front of `rest`. The caller has already removed
        // `PAGED_START`, so the tree ID has no prefix.
        let rest = &mut json;
        let tree = TreeId::parse(take_string(rest, b"")?)?;
        let length = take_number(rest, b",\"length\":")?;
        let bytes = take_number(rest, b",\"bytes\":")?;
        let last_part =
            take_number(rest, b",\"last_part\":").or_else(|| take_number(rest, b",\"parts\":"))?;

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
    /// `None` unless the head has the layout of [`Self::encode`]. A caller that already has the
    /// elements of this head passes them as `known`, which saves the search.
    pub(super) fn split(
        kind: CollectionKind,
        bytes: &Bytes,
        known: Option<InlineElements>,
    ) -> Option<Self> {
        // The length sizes an allocation, so a corrupt head must not make it large. No valid inline
        // head has more than 255 elements.
        let mut rest = &bytes[..];
        let length = usize::from(u8::try_from(take_number(&mut rest, b"{\"length\":")?).ok()?);
        let array = bytes.slice_ref(rest.strip_prefix(b",\"elements\":[")?);

        let (elements, mut rest) = match known {
            Some(known) => {
                let rest = array.strip_prefix(known.text())?.strip_prefix(b"]")?;
                (known, rest)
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

        let is_complete = elements.len() == length;
        is_complete.then_some(Self {
            body: HeadBody::Inline(elements),
            last_key,
            groups: None,
            reminder,
        })
    }

    pub(super) fn encode(&self, kind: CollectionKind) -> Bytes {
        let mut out = Vec::with_capacity(if self.groups.is_some() { 256 } else { 160 });
        match &self.body {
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

    pub(super) fn len(&self) -> u64 {
        match &self.body {
            HeadBody::Inline(elements) => elements.len() as u64,
            HeadBody::Paged(paged) => paged.length,
        }
    }

    /// Returns the sum of the elements' sizes, or `None` if an inline element is corrupt.
    pub(super) fn element_bytes(&self, kind: CollectionKind) -> Option<u64> {
        match &self.body {
            HeadBody::Inline(elements) => {
                (0..elements.len()).map(|index| Some(elements.get(kind, index)?.size(kind))).sum()
            }
            HeadBody::Paged(paged) => Some(paged.bytes),
        }
    }

    /// Returns the size of a hash as a JSON object. The size of each element includes a comma, of
    /// which the last one stands for the closing brace, so only the opening brace is missing.
    pub(super) fn document_bytes(&self) -> Option<u64> {
        Some(self.element_bytes(CollectionKind::Hash)?.saturating_add(1))
    }

    pub(super) const fn uses_field_ttls(&self) -> bool {
        !matches!(self.reminder, ReminderState::Unused)
    }

    /// Returns the trees that belong to the collection.
    pub(super) fn trees(&self) -> impl Iterator<Item = TreeId> {
        let element_tree = self.paged().map(|paged| paged.tree);
        element_tree.into_iter().chain(self.groups.map(|groups| groups.tree))
    }

    pub(super) const fn paged(&self) -> Option<&PagedHead> {
        if let HeadBody::Paged(paged) = &self.body { Some(paged) } else { None }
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

#[inline(always)]
fn put_number(out: &mut Vec<u8>, prefix: &str, number: impl itoa::Integer) {
    out.extend_from_slice(prefix.as_bytes());
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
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

/// Decodes an inline head in any layout. Returns its elements and its last key.
fn parse_inline(kind: CollectionKind, bytes: &[u8]) -> Result<(Vec<Element>, u128), String> {
    let json = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8")?;
    let head: InlineJson<'_> = serde_json::from_str(json).map_err(|e| e.to_string())?;
    if head.length != head.elements.len() || !json.trim_start().starts_with('{') {
        return Err("it must be an object whose length is the number of its elements".into());
    }

    let mut elements = Vec::with_capacity(head.length + 1);
    let mut last_key = last_id(kind, head.last_id)?;
    for (index, json) in head.elements.into_iter().enumerate() {
        let mut element = Element::from_json(kind, json.get())
            .map_err(|problem| format!("element {index} {problem}"))?;
        if kind == CollectionKind::Set {
            last_key += 1;
            element.sort_key = last_key;
        }
        elements.push(element);
    }
    Ok((elements, last_key))
}

fn last_id(kind: CollectionKind, text: Option<&str>) -> Result<u128, &'static str> {
    match (kind, text) {
        (CollectionKind::Stream, text) => text
            .and_then(|text| parse_stream_id(text.as_bytes(), DEFAULT_SEQUENCE))
            .ok_or("a stream needs a valid last_id"),
        (_, Some(_)) => Err("only a stream has a last_id"),
        (_, None) => Ok(0),
    }
}

//! Converts the elements of Redis collections to the JSON that the server accepts.

use std::cmp::Ordering;

use foldhash::HashSet;
use kvstore_types::{CollectionKind, escape};

use super::visitor::{RedisElement, StreamEntryId};

// The approximate number of bytes that the JSON form adds for each part of an element.
const STRING_OVERHEAD_BYTES: usize = 3;
const SCORE_OVERHEAD_BYTES: usize = 16;
const DEADLINE_OVERHEAD_BYTES: usize = 16;
const ENTRY_ID_OVERHEAD_BYTES: usize = 20;

pub(super) fn format_id((milliseconds, sequence): StreamEntryId) -> String {
    format!("{milliseconds}-{sequence}")
}

impl RedisElement {
    /// Returns the approximate size of the JSON form, without escapes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Member(member) => member.len() + STRING_OVERHEAD_BYTES,
            Self::Field(field, value) => field.len() + value.len() + 2 * STRING_OVERHEAD_BYTES,
            Self::ExpiringField(field, value, _) => {
                field.len() + value.len() + 2 * STRING_OVERHEAD_BYTES + DEADLINE_OVERHEAD_BYTES
            }
            Self::Scored(member, _) => member.len() + SCORE_OVERHEAD_BYTES,
            Self::Entry(_, fields) => {
                let sizes = fields.iter().map(|field| field.len() + STRING_OVERHEAD_BYTES);
                sizes.sum::<usize>() + ENTRY_ID_OVERHEAD_BYTES
            }
        }
    }

    fn write_json(&self, out: &mut Vec<u8>) {
        match self {
            Self::Member(member) => write_string(member, out),
            Self::Field(field, value) => write_strings([field.as_slice(), value], out),
            Self::ExpiringField(field, value, deadline) => {
                let deadline = deadline.to_string();
                write_strings([field.as_slice(), value, deadline.as_bytes()], out);
            }
            Self::Scored(member, score) => {
                // Unlike `Display`, `Debug` uses an exponent for very large and small numbers.
                let score = format!("{score:?}");
                let score = score.trim_end_matches(".0").as_bytes();
                write_strings([member.as_slice(), score], out);
            }
            Self::Entry(id, fields) => {
                let id = format_id(*id);
                let texts = [id.as_bytes()].into_iter().chain(fields.iter().map(Vec::as_slice));
                write_strings(texts, out);
            }
        }
    }
}

/// Returns the elements as a JSON array.
pub(super) fn json_array(elements: &[RedisElement]) -> Vec<u8> {
    let mut out = Vec::new();
    out.push(b'[');
    write_joined(elements, &mut out, RedisElement::write_json);
    out.push(b']');
    out
}

/// Returns the value of the single entry that holds a whole small collection. For a hash, that is a
/// JSON object, so its fields must not have TTLs.
pub(super) fn inline_value(
    kind: CollectionKind,
    mut elements: Vec<RedisElement>,
    last_id: Option<StreamEntryId>,
) -> Vec<u8> {
    if kind != CollectionKind::List {
        remove_repeated_members(&mut elements);
    }
    if kind == CollectionKind::Hash {
        return json_object(&elements);
    }
    elements.sort_by(by_score);

    let mut out = Vec::new();
    out.extend(format!("{{\"length\":{},\"elements\":", elements.len()).bytes());
    out.extend(json_array(&elements));
    if let Some(last_id) = last_id {
        out.extend(format!(",\"last_id\":\"{}\"", format_id(last_id)).bytes());
    }
    out.push(b'}');
    out
}

/// Keeps the first occurrence of each member. A scan can return a member more than once.
fn remove_repeated_members(elements: &mut Vec<RedisElement>) {
    let mut members = HashSet::default();
    elements.retain(|element| match element {
        RedisElement::Entry(..) => true,
        RedisElement::Member(member)
        | RedisElement::Field(member, _)
        | RedisElement::ExpiringField(member, ..)
        | RedisElement::Scored(member, _) => members.insert(member.clone()),
    });
}

/// Returns the fields of a hash as a JSON object.
fn json_object(fields: &[RedisElement]) -> Vec<u8> {
    let mut out = Vec::new();
    out.push(b'{');
    write_joined(fields, &mut out, |element, out| {
        if let RedisElement::Field(field, value) = element {
            write_string(field, out);
            out.push(b':');
            write_string(value, out);
        }
    });
    out.push(b'}');
    out
}

/// Orders the members of a sorted set by score and then by name. All other elements are equal.
fn by_score(left: &RedisElement, right: &RedisElement) -> Ordering {
    let (RedisElement::Scored(left, left_score), RedisElement::Scored(right, right_score)) =
        (left, right)
    else {
        return Ordering::Equal;
    };

    // Adding 0.0 turns -0.0 into 0.0, which `total_cmp` would otherwise treat as different.
    (left_score + 0.0).total_cmp(&(right_score + 0.0)).then_with(|| left.cmp(right))
}

/// Appends a JSON array of strings.
fn write_strings<'a>(strings: impl IntoIterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    out.push(b'[');
    write_joined(strings, out, write_string);
    out.push(b']');
}

/// Appends the items with commas between them.
fn write_joined<T>(
    items: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    write: impl Fn(T, &mut Vec<u8>),
) {
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(item, out);
    }
}

/// Appends a JSON string with the escaped bytes.
fn write_string(bytes: &[u8], out: &mut Vec<u8>) {
    // Writing to memory cannot fail.
    let _ = serde_json::to_writer(out, &escape::to_text(bytes));
}

//! Handles a small hash whose fields with TTLs have all expired. Without those fields, the hash is
//! an ordinary JSON object, so the undo copies it as one.

use bytes::Bytes;
use kvstore_structures::{FieldDeadline, has_field_ttls};
use kvstore_types::{Entry, MediaType, Timestamp};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The stored value of a small hash with field TTLs.
#[derive(Deserialize)]
struct SmallHash<'a> {
    /// Each element is `[field, value]` or `[field, value, deadline]`.
    #[serde(borrow)]
    elements: Vec<Vec<&'a RawValue>>,
}

pub(crate) fn uses_field_ttls(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|head| has_field_ttls(entry.media_type.as_ref(), head))
}

/// Converts a small hash to a JSON object if all of its fields with TTLs have expired. Returns
/// `None` if no other field remains. Any other entry is returned as it is.
pub(crate) fn without_expired_fields(entry: Entry, now: Timestamp) -> Option<Entry> {
    let Some(hash) = SmallHash::parse(&entry) else { return Some(entry) };

    let mut members = Vec::new();
    for element in &hash.elements {
        match element.as_slice() {
            [field, value] => members.push(format!("{field}:{value}")),
            [_field, _value, deadline] if has_passed(deadline, now) => {}
            // A field still has a TTL.
            _ => return Some(entry),
        }
    }
    if members.is_empty() {
        return None;
    }

    let object = Bytes::from(format!("{{{}}}", members.join(",")));
    Some(Entry { value: Some(object), media_type: Some(MediaType::json()), ..entry })
}

impl<'a> SmallHash<'a> {
    /// Returns `None` for any other kind of entry.
    fn parse(entry: &'a Entry) -> Option<Self> {
        if !uses_field_ttls(entry) {
            return None;
        }

        // The entry of a paged hash has no `elements`, so parsing fails for such a hash.
        serde_json::from_slice(entry.value.as_ref()?).ok()
    }
}

fn has_passed(deadline: &RawValue, now: Timestamp) -> bool {
    parse_deadline(deadline).is_some_and(|deadline| deadline.has_passed(now))
}

fn parse_deadline(json: &RawValue) -> Option<FieldDeadline> {
    let digits: &str = serde_json::from_str(json.get()).ok()?;
    FieldDeadline::from_millis(digits.parse().ok()?)
}

//! Parses one item of a restore request, which is an exported entry with all its metadata. `at` is
//! the JSON pointer to the item. A function that returns `None` has recorded an error.

use kvstore_service::LongName;
use kvstore_types::{Header, RestoreItem, Revision, Timestamp, Value, WireEntry};
use serde_json::value::RawValue;

use crate::{
    problem::ValidationErrors,
    serializers::{
        json::{self, JsonString, required_field},
        redis_name::read_redis_name,
        value_input::ValueInput,
    },
    time::parse_time,
};

/// Returns an item and its original Redis name, unless the item has an error.
pub(super) fn parse_item(
    raw: &RawValue,
    at: &str,
    errors: &mut ValidationErrors,
) -> Option<(RestoreItem, Option<LongName>)> {
    let errors_before = errors.count();
    let (fields, [redis_name]) =
        json::field_groups(raw.get(), at, &WireEntry::NAMES, &["redis_name"], errors)?;
    let entry = WireEntry::from_texts(fields);

    let key = required_field(entry.key, at, "key", "a string", errors)
        .and_then(|JsonString(text)| json::validate_key(&text, || at.to_owned(), errors));
    let name = match (&key, redis_name) {
        (Some(key), Some(raw)) => read_redis_name(raw, key, at, errors),
        _ => None,
    };

    let value = read_value(&entry, at, errors);
    let header = read_header(&entry, at, errors);
    if errors.count() > errors_before {
        return None;
    }

    let item = RestoreItem::new(key?, header?, value?);
    let item = json::ok_or_record(item, || at.to_owned(), errors)?;
    Some((item, name))
}

fn read_value(entry: &WireEntry<'_>, at: &str, errors: &mut ValidationErrors) -> Option<Value> {
    let value = required_field(entry.value, at, "value", "JSON", errors);

    let errors_before = errors.count();
    let input = ValueInput::read(at, [value, entry.encoding, entry.content_type], errors);
    if errors.count() > errors_before {
        return None;
    }

    input.validate(|| at.to_owned(), errors)
}

/// Reads an entry's metadata. It reads every field before it returns, so all errors are recorded.
fn read_header(entry: &WireEntry<'_>, at: &str, errors: &mut ValidationErrors) -> Option<Header> {
    let version = required_field(entry.version, at, "version", "a non-negative integer", errors);
    let revision = required_field(entry.revision, at, "revision", "a non-negative integer", errors);
    let created_at = timestamp_field(entry.created_at, at, "created_at", errors);
    let updated_at = timestamp_field(entry.updated_at, at, "updated_at", errors);
    let expires_at = match entry.expires_at {
        Some(raw) if raw.get() != "null" => timestamp_field(Some(raw), at, "expires_at", errors),
        _ => None,
    };

    Some(Header {
        version: version?,
        revision: Revision(revision?),
        created_at: created_at?,
        updated_at: updated_at?,
        expires_at,
        // `RestoreItem::new` sets the length from the value.
        value_len: 0,
    })
}

fn timestamp_field(
    raw: Option<&RawValue>,
    at: &str,
    name: &str,
    errors: &mut ValidationErrors,
) -> Option<Timestamp> {
    let JsonString(text) = required_field(raw, at, name, "a string", errors)?;

    let parsed = parse_time(&text);
    if parsed.is_none() {
        errors.push(
            json::pointer(at, name),
            "must be a timestamp such as 2026-11-22T21:00:00.000000Z",
        );
    }
    parsed
}

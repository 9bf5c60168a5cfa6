//! Writes the batch item for a Redis string, or for a collection that fits in one entry.

use std::io::Write as _;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::{CollectionKind, Condition, Key, Revision, Ttl};

use crate::{json, limits::IMPORT_BATCH_BYTES_MAX};

/// A key in the form in which it is stored.
pub(super) struct TargetKey {
    pub(super) key: Key,
    pub(super) redis_name: Option<String>,
    pub(super) expiry: Option<Ttl>,
    /// The precondition of the write, if the import follows its source.
    pub(super) condition: Option<Condition>,
}

pub(super) enum ItemValue<'a> {
    String(&'a [u8]),
    /// A collection and the JSON that holds all its elements.
    Collection(CollectionKind, &'a [u8]),
}

/// Replaces the content of `out` with the JSON of an item.
pub(super) fn write_item(
    target: &TargetKey,
    value: ItemValue<'_>,
    out: &mut Vec<u8>,
) -> anyhow::Result<()> {
    out.clear();
    out.shrink_to(IMPORT_BATCH_BYTES_MAX);

    out.extend_from_slice(b"{\"key\":");
    serde_json::to_writer(&mut *out, target.key.as_str())?;
    out.extend_from_slice(b",\"value\":");
    match value {
        ItemValue::String(bytes) => write_string(bytes, out)?,
        // A hash is stored as an ordinary JSON object.
        ItemValue::Collection(CollectionKind::Hash, object) => out.extend_from_slice(object),
        ItemValue::Collection(kind, text) => {
            serde_json::to_writer(&mut *out, str::from_utf8(text)?)?;
            write!(out, ",\"content_type\":\"{}\"", kind.media_type().as_str())?;
        }
    }

    if let Some(deadline) = target.expiry.and_then(Ttl::deadline) {
        let deadline = jiff::Timestamp::from_microsecond(deadline.as_micros())?;
        write!(out, ",\"expires_at\":\"{deadline}\"")?;
    }
    match target.condition {
        Some(Condition::Revision(revision)) => write!(out, ",\"if_match\":\"{revision}\"")?,
        Some(_) => out.extend_from_slice(b",\"if_none_match\":\"*\""),
        None => {}
    }
    out.push(b'}');
    if let Some(name) = &target.redis_name {
        json::add_field(out, "redis_name", name);
    }
    Ok(())
}

/// Replaces the content of `out` with the JSON of an item that deletes a revision of a key.
pub(super) fn write_deletion(
    key: &Key,
    revision: Revision,
    out: &mut Vec<u8>,
) -> serde_json::Result<()> {
    out.clear();
    let item = serde_json::json!({ "key": key.as_str(), "delete": true, "if_match": revision.0 });
    serde_json::to_writer(out, &item)
}

/// Writes text as it is, and binary data as base64. A value counts as binary if it is not UTF-8 or
/// contains a NUL byte, because control characters take six bytes each in JSON.
fn write_string(bytes: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
    match str::from_utf8(bytes) {
        Ok(text) if memchr::memchr(0, bytes).is_none() => serde_json::to_writer(out, text)?,
        _ => write!(out, "\"{}\",\"encoding\":\"base64\"", STANDARD.encode(bytes))?,
    }
    Ok(())
}

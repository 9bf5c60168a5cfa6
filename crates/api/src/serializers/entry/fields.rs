//! Writes the fields of an entry as a JSON object.

use std::io::Write;

use bytes::Bytes;
use kvstore_service::is_paged_head;
use kvstore_types::{Entry, Header};
use percent_encoding::utf8_percent_encode;

use super::{
    escape::write_escaped,
    value::{JsonValueEncoding, encoding, write_segment},
};
use crate::{operation::ELEMENTS, request::key::ENCODED, time::write_time};

/// The estimated size of an entry's JSON without its key, value and media type.
const ENTRY_OVERHEAD_BYTES: usize = 224;
/// The estimated size of the field `content_type` without the media type itself.
const MEDIA_TYPE_OVERHEAD_BYTES: usize = 24;

/// Appends a complete entry.
pub(crate) fn write_entry(out: &mut Vec<u8>, entry: &Entry) {
    out.push(b'{');
    write_fields(out, entry, encoding(entry));
}

/// Returns whether an entry's value is only the head of a collection whose elements are stored
/// separately. The JSON of such an entry gets an `elements_url`.
pub(crate) fn is_paged_collection(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|head| is_paged_head(entry.media_type.as_ref(), head))
}

/// Appends an entry without its opening brace.
pub(super) fn write_fields(out: &mut Vec<u8>, entry: &Entry, encoding: Option<JsonValueEncoding>) {
    write_before_value(out, entry, encoding);

    if let (Some(value), Some(encoding)) = (&entry.value, encoding) {
        let mut offset = 0;
        while offset < value.len() {
            offset = write_segment(out, value, encoding, offset);
        }
    }

    write_after_value(out, entry, encoding);
}

/// Writes the part of an entry that precedes its value. `encoding` is `None` if the value was not
/// read.
pub(super) fn write_before_value(
    out: &mut Vec<u8>,
    entry: &Entry,
    encoding: Option<JsonValueEncoding>,
) {
    out.extend_from_slice(b"\"key\":\"");
    write_escaped(out, entry.key.as_str());
    out.extend_from_slice(match encoding {
        None => b"\"",
        Some(JsonValueEncoding::Json) => b"\",\"value\":",
        Some(JsonValueEncoding::Text | JsonValueEncoding::Base64) => b"\",\"value\":\"",
    });
}

/// Writes the part of an entry that follows its value.
pub(super) fn write_after_value(
    out: &mut Vec<u8>,
    entry: &Entry,
    encoding: Option<JsonValueEncoding>,
) {
    match encoding {
        Some(JsonValueEncoding::Text) => out.push(b'"'),
        Some(JsonValueEncoding::Base64) => out.extend_from_slice(b"\",\"encoding\":\"base64\""),
        Some(JsonValueEncoding::Json) | None => {}
    }

    if let Some(media_type) = &entry.media_type {
        out.extend_from_slice(b",\"content_type\":\"");
        write_escaped(out, media_type.as_str());
        out.push(b'"');

        if is_paged_collection(entry) {
            let key = utf8_percent_encode(entry.key.as_str(), ENCODED);
            // Writing to a `Vec` cannot fail.
            let _ = write!(out, ",\"elements_url\":\"{ELEMENTS}?key={key}\"");
        }
    }

    write_metadata(out, &entry.header);
}

/// Writes an entry's version, revision and timestamps, and its closing brace.
fn write_metadata(out: &mut Vec<u8>, header: &Header) {
    out.extend_from_slice(b",\"version\":");
    write_number(out, header.version);
    out.extend_from_slice(b",\"revision\":");
    write_number(out, header.revision.0);

    out.extend_from_slice(b",\"created_at\":\"");
    let created_at_start = out.len();
    write_time(out, header.created_at);
    let created_at_range = created_at_start..out.len();

    out.extend_from_slice(b"\",\"updated_at\":\"");
    // Copying the text is cheaper than formatting the same time again.
    if header.updated_at == header.created_at {
        out.extend_from_within(created_at_range);
    } else {
        write_time(out, header.updated_at);
    }

    if let Some(expires_at) = header.expires_at {
        out.extend_from_slice(b"\",\"expires_at\":\"");
        write_time(out, expires_at);
    }
    out.extend_from_slice(b"\"}");
}

fn write_number(out: &mut Vec<u8>, number: u64) {
    // Writing to a `Vec` cannot fail.
    let _ = serde_json::to_writer(out, &number);
}

pub(super) fn estimated_size(entry: &Entry) -> usize {
    let value_bytes = entry.value.as_ref().map_or(0, Bytes::len);
    let media_type_bytes = match &entry.media_type {
        Some(media_type) => media_type.as_str().len() + MEDIA_TYPE_OVERHEAD_BYTES,
        None => 0,
    };
    entry.key.as_bytes().len() + value_bytes + media_type_bytes + ENTRY_OVERHEAD_BYTES
}

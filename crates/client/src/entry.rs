//! An [`Entry`] is a key with its value, version, revision and timestamps.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_types::{JsonString, Key, MediaType, Revision, WireEntry, json_error};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};
use serde_json::value::RawValue;

use crate::CollectionSummary;

/// The name of the encoding for values that are not valid UTF-8.
const BASE64: &str = "base64";
/// The server sends a string with this start in place of the value of a large collection.
const PLACEHOLDER_START: &[u8] = b"{\"tree\":";

/// A key with its value and metadata. Timestamps are RFC 3339 strings in UTC, exactly as the server
/// sent them, and they sort chronologically as strings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Key,
    /// The value's bytes, or `None` if only keys were requested or the key holds a large collection.
    /// For a JSON value, this is the JSON text.
    pub value: Option<Bytes>,
    /// Replaces `value` if the key holds a large collection. Read its elements with
    /// [`Client::read_elements`](crate::Client::read_elements).
    pub large_collection: Option<CollectionSummary>,
    /// The value's media type, if it has one.
    pub content_type: Option<String>,
    /// The version, which starts at 1 and increases with each update.
    pub version: u64,
    /// The revision of the batch that last wrote the entry. Use it in an `if_match` condition.
    pub revision: Revision,
    /// When the key was created.
    pub created_at: String,
    /// When the entry was last written.
    pub updated_at: String,
    /// When the entry expires, if it has a TTL.
    pub expires_at: Option<String>,
}

/// The raw bytes of a value, with the metadata from the response headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawEntry {
    /// The value.
    pub value: Bytes,
    /// The version, which starts at 1 and increases with each update.
    pub version: u64,
    /// The revision of the batch that last wrote the entry.
    pub revision: Revision,
}

/// Serializes the entry in the API's JSON format. A large collection has a `length` instead of a
/// `value`.
impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry("key", self.key.as_str())?;
        if let Some(value) = &self.value {
            let is_json = self.content_type.as_deref() == Some(MediaType::JSON);
            serialize_value(&mut fields, value, is_json)?;
        }
        if let Some(collection) = &self.large_collection {
            fields.serialize_entry("length", &collection.length)?;
        }
        if let Some(content_type) = &self.content_type {
            fields.serialize_entry("content_type", content_type)?;
        }

        fields.serialize_entry("version", &self.version)?;
        fields.serialize_entry("revision", &self.revision.0)?;
        fields.serialize_entry("created_at", &self.created_at)?;
        fields.serialize_entry("updated_at", &self.updated_at)?;
        if let Some(expires_at) = &self.expires_at {
            fields.serialize_entry("expires_at", expires_at)?;
        }

        fields.end()
    }
}

/// Serializes the `value` field, followed by `encoding` if the value needs one.
fn serialize_value<M: SerializeMap>(
    fields: &mut M,
    value: &[u8],
    is_json: bool,
) -> Result<(), M::Error> {
    if is_json
        && let Ok(text) = str::from_utf8(value)
        && let Some(document) = single_line_json(text)
    {
        return fields.serialize_entry("value", document);
    }

    // A JSON value that cannot be embedded is always encoded as base64. Without `encoding`, a
    // reader would mistake the string that contains the document for the document itself.
    if is_json {
        fields.serialize_entry("value", &STANDARD.encode(value))?;
        return fields.serialize_entry("encoding", BASE64);
    }

    let (text, encoding) = wire_value(value);
    fields.serialize_entry("value", &text)?;
    if let Some(encoding) = encoding {
        fields.serialize_entry("encoding", encoding)?;
    }
    Ok(())
}

/// A wrapper that deserializes an [`Entry`] from a response. It works only for JSON that can be
/// borrowed from memory, which is why the public `Entry` does not implement `Deserialize`.
#[derive(Debug)]
pub(crate) struct ResponseEntry(pub(crate) Entry);

impl<'de> Deserialize<'de> for ResponseEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        entry_from_wire(&WireEntry::deserialize(deserializer)?)
            .map(Self)
            .map_err(serde::de::Error::custom)
    }
}

fn entry_from_wire(wire: &WireEntry<'_>) -> Result<Entry, String> {
    let JsonString(name) = parse_field(wire.key, "key")?;
    let encoding: Option<String> = parse_field(wire.encoding, "encoding")?;
    let content_type: Option<String> = parse_field(wire.content_type, "content_type")?;

    let key = Key::new(&name).map_err(|error| format!("invalid key {name:?}: {error}"))?;
    let mut value = None;
    if let Some(raw) = wire.value {
        let parsed = parse_value(raw, encoding.as_deref(), content_type.as_deref());
        value = Some(parsed.map_err(|reason| format!("the value of {name:?}: {reason}"))?);
    }

    let placeholder = value.as_deref().filter(|value| value.starts_with(PLACEHOLDER_START));
    let large_collection =
        placeholder.and_then(|head| CollectionSummary::of(content_type.as_deref(), head));
    if large_collection.is_some() {
        value = None;
    }

    Ok(Entry {
        key,
        value,
        large_collection,
        content_type,
        version: parse_field(wire.version, "version")?,
        revision: Revision(parse_field(wire.revision, "revision")?),
        created_at: parse_field(wire.created_at, "created_at")?,
        updated_at: parse_field(wire.updated_at, "updated_at")?,
        expires_at: parse_field(wire.expires_at, "expires_at")?,
    })
}

/// Returns the bytes of a `value` field, which is either an embedded JSON document or a string.
fn parse_value(
    raw: &RawValue,
    encoding: Option<&str>,
    content_type: Option<&str>,
) -> Result<Bytes, String> {
    let is_embedded_document = encoding.is_none() && content_type == Some(MediaType::JSON);
    if is_embedded_document {
        return Ok(Bytes::copy_from_slice(raw.get().as_bytes()));
    }
    decode_value(parse_field(Some(raw), "value")?, encoding)
}

/// Parses a field. A missing field is treated as `null`, which only an `Option` accepts.
fn parse_field<'a, T: Deserialize<'a>>(raw: Option<&'a RawValue>, name: &str) -> Result<T, String> {
    serde_json::from_str(raw.map_or("null", RawValue::get))
        .map_err(|error| format!("`{name}`: {}", json_error(&error)))
}

/// Returns a JSON document if it can be embedded in an NDJSON line. A document with line breaks
/// must not be reformatted, so the caller encodes it as base64 instead.
fn single_line_json(document: &str) -> Option<&RawValue> {
    if document.contains(['\n', '\r']) { None } else { serde_json::from_str(document).ok() }
}

/// Formats a JSON value for an NDJSON line. A value with line breaks is encoded as base64 and
/// followed by an `encoding` field.
pub(crate) fn ndjson_value(value: &str) -> Cow<'_, str> {
    if value.contains(['\n', '\r']) {
        format!("\"{}\",\"encoding\":\"{BASE64}\"", STANDARD.encode(value)).into()
    } else {
        value.into()
    }
}

/// Returns a value as a string for JSON, with the name of its encoding. UTF-8 is passed through,
/// and other bytes are encoded as base64.
pub(crate) fn wire_value(value: &[u8]) -> (Cow<'_, str>, Option<&'static str>) {
    match std::str::from_utf8(value) {
        Ok(text) => (text.into(), None),
        Err(_) => (STANDARD.encode(value).into(), Some(BASE64)),
    }
}

/// Decodes a value from its JSON string and encoding.
pub(crate) fn decode_value(text: String, encoding: Option<&str>) -> Result<Bytes, String> {
    match encoding {
        None => Ok(text.into()),
        Some(BASE64) => STANDARD
            .decode(text)
            .map(Bytes::from)
            .map_err(|error| format!("it is not valid base64: {error}")),
        Some(other) => Err(format!("its encoding is {other:?}; only \"base64\" is supported")),
    }
}

//! `Entry`: a key with its value, version, revision and times.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kvstore_types::{Key, MediaType, Revision, Text, WireEntry, json_fault};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};
use serde_json::value::RawValue;

/// The name of the encoding of bytes that are not text.
const BASE64: &str = "base64";

/// A key with its state. Times are RFC 3339 texts in UTC, as the server wrote them: their order as texts is their order in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Key,
    /// The value's bytes; `None` where only keys were asked for. Of JSON they are its text.
    pub value: Option<Bytes>,
    /// The value's media type, if it has one.
    pub content_type: Option<String>,
    /// 1 at creation, one more at each update.
    pub version: u64,
    /// The batch that wrote this state: what `if_match` takes.
    pub revision: Revision,
    /// When the key was created.
    pub created_at: String,
    /// When it was last written.
    pub updated_at: String,
    /// When it expires, where that is set.
    pub expires_at: Option<String>,
}

/// The bytes of a value, with what the headers tell of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawEntry {
    /// The value.
    pub value: Bytes,
    /// 1 at creation, one more at each update.
    pub version: u64,
    /// The batch that wrote this state.
    pub revision: Revision,
}

/// The JSON form of the wire contract.
impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = serializer.serialize_map(None)?;
        members.serialize_entry("key", self.key.as_str())?;
        let is_json = self.content_type.as_deref() == Some(MediaType::JSON);
        if let Some(document) = self
            .value
            .as_ref()
            .filter(|_| is_json)
            .and_then(|value| on_one_line(str::from_utf8(value).ok()?))
        {
            members.serialize_entry("value", document)?;
        } else if let Some(value) = &self.value {
            // Without `encoding` a string would be one among JSON values.
            let (text, encoding) = if is_json {
                (STANDARD.encode(value).into(), Some(BASE64))
            } else {
                wire_value(value)
            };
            members.serialize_entry("value", &text)?;
            encoding
                .iter()
                .try_for_each(|encoding| members.serialize_entry("encoding", encoding))?;
        }
        self.content_type
            .iter()
            .try_for_each(|media_type| members.serialize_entry("content_type", media_type))?;
        members.serialize_entry("version", &self.version)?;
        members.serialize_entry("revision", &self.revision.0)?;
        members.serialize_entry("created_at", &self.created_at)?;
        members.serialize_entry("updated_at", &self.updated_at)?;
        self.expires_at.iter().try_for_each(|time| members.serialize_entry("expires_at", time))?;
        members.end()
    }
}

/// An entry in an answer. `Entry` itself is not `Deserialize`, since this works for JSON in memory alone.
#[derive(Debug)]
pub(crate) struct AnsweredEntry(pub(crate) Entry);

impl<'de> Deserialize<'de> for AnsweredEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        entry_of(&WireEntry::deserialize(deserializer)?).map(Self).map_err(serde::de::Error::custom)
    }
}

fn entry_of(wire: &WireEntry<'_>) -> Result<Entry, String> {
    let Text(name) = member(wire.key, "key")?;
    let (encoding, content_type): (Option<String>, Option<String>) =
        (member(wire.encoding, "encoding")?, member(wire.content_type, "content_type")?);
    let value = wire.value.map(|raw| match (encoding.as_deref(), content_type.as_deref()) {
        (None, Some(MediaType::JSON)) => Ok(Bytes::copy_from_slice(raw.get().as_bytes())),
        (encoding, _) => bytes_of(member(Some(raw), "value")?, encoding),
    });
    Ok(Entry {
        key: Key::new(&name).map_err(|error| format!("it names {name:?}, and {error}"))?,
        value: value.transpose().map_err(|reason| format!("the value of {name:?}: {reason}"))?,
        content_type,
        version: member(wire.version, "version")?,
        revision: Revision(member(wire.revision, "revision")?),
        created_at: member(wire.created_at, "created_at")?,
        updated_at: member(wire.updated_at, "updated_at")?,
        expires_at: member(wire.expires_at, "expires_at")?,
    })
}

/// A member as its type. An absent one is `null`, which an `Option` alone takes.
fn member<'a, T: Deserialize<'a>>(raw: Option<&'a RawValue>, name: &str) -> Result<T, String> {
    serde_json::from_str(raw.map_or("null", RawValue::get))
        .map_err(|error| format!("`{name}`: {}", json_fault(&error)))
}

/// A document that can stand among others, a line each. One with line breaks must not be rewritten: it has another form there.
fn on_one_line(document: &str) -> Option<&RawValue> {
    if document.contains(['\n', '\r']) { None } else { serde_json::from_str(document).ok() }
}

/// A value's JSON on a line among others: one with line breaks is base64, with its name beside it.
pub(crate) fn among_lines(value: &str) -> Cow<'_, str> {
    if value.contains(['\n', '\r']) {
        format!("\"{}\",\"encoding\":\"{BASE64}\"", STANDARD.encode(value)).into()
    } else {
        value.into()
    }
}

/// A value as JSON carries it: text as text, other bytes as base64 with its name beside it.
pub(crate) fn wire_value(value: &[u8]) -> (Cow<'_, str>, Option<&'static str>) {
    match std::str::from_utf8(value) {
        Ok(text) => (text.into(), None),
        Err(_) => (STANDARD.encode(value).into(), Some(BASE64)),
    }
}

/// The bytes of a value from its JSON form.
pub(crate) fn bytes_of(text: String, encoding: Option<&str>) -> Result<Bytes, String> {
    match encoding {
        None => Ok(text.into()),
        Some("base64") => STANDARD
            .decode(text)
            .map(Bytes::from)
            .map_err(|error| format!("it is not base64: {error}")),
        Some(other) => Err(format!("its encoding is {other:?}; only \"base64\" is known")),
    }
}

//! Translates the items of other programs, which are recognized by their fields: Cloudflare's
//! `kv bulk put`, Consul, redis-dump, and Deno's kv-utils.

use std::collections::BTreeMap;

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD},
};
use kvstore_types::{json_error, limits::JSON_DEPTH_MAX};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Map, Value, json, value::RawValue};

use crate::json::RawFields;

/// The warning for distinct keys of the other store that may map to the same kvstore key.
const KEY_COLLISION: &str = "had a key that may collide with another key after conversion, in \
    which case the last entry wins";
/// The fields of a Consul entry that an import ignores.
const CONSUL_INDEX_FIELDS: [&str; 3] = ["LockIndex", "CreateIndex", "ModifyIndex"];
/// The TTL that redis-dump writes for a key that has expired.
const REDIS_EXPIRED_TTL: i64 = -2;

/// The result of translating an item.
pub(super) struct TranslatedItem {
    /// The equivalent kvstore item, as JSON.
    pub(super) item: String,
    /// Describes any data that the translation dropped.
    pub(super) data_loss: Option<&'static str>,
}

/// The reason why an item could not be translated.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TranslateError {
    /// The item is not in a supported format.
    UnknownFormat,
    /// The item has a data type that kvstore does not support.
    Unsupported(String),
    Invalid(String),
}

/// Translates another program's item to a kvstore item.
pub(super) fn translate(text: &str) -> Result<TranslatedItem, TranslateError> {
    let Some(item) = ForeignItem::parse(text) else {
        return Err(
            invalid_field(text).map_or(TranslateError::UnknownFormat, TranslateError::Invalid)
        );
    };

    match item {
        ForeignItem::Cloudflare(item) => item.translate(),
        ForeignItem::Consul(item) => Ok(item.translate()),
        ForeignItem::RedisDump(item) => item.translate(),
        ForeignItem::Deno(item) => item.translate(),
    }
}

enum ForeignItem<'a> {
    Deno(DenoItem<'a>),
    RedisDump(RedisDumpItem<'a>),
    Consul(ConsulItem),
    Cloudflare(CloudflareItem<'a>),
}

impl<'a> ForeignItem<'a> {
    /// Returns the first format that matches. The formats have distinct sets of fields.
    fn parse(text: &'a str) -> Option<Self> {
        if let Ok(item) = serde_json::from_str(text) {
            Some(Self::Deno(item))
        } else if let Ok(item) = serde_json::from_str(text) {
            Some(Self::RedisDump(item))
        } else if let Some(item) = ConsulItem::recognize(text) {
            Some(Self::Consul(item))
        } else {
            serde_json::from_str(text).ok().map(Self::Cloudflare)
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CloudflareItem<'a> {
    key: String,
    value: String,
    /// A Unix timestamp in seconds.
    expiration: Option<i64>,
    expiration_ttl: Option<u64>,
    #[serde(default)]
    base64: bool,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
}

impl CloudflareItem<'_> {
    fn translate(self) -> Result<TranslatedItem, TranslateError> {
        let mut item = Map::from_iter([
            ("key".to_owned(), self.key.into()),
            ("value".to_owned(), self.value.into()),
        ]);
        if self.base64 {
            item.insert("encoding".into(), "base64".into());
        }

        if let Some(seconds) = self.expiration_ttl {
            item.insert("ttl".into(), seconds.into());
        } else if let Some(seconds) = self.expiration {
            let at = jiff::Timestamp::from_second(seconds)
                .map_err(|error| TranslateError::Invalid(format!("expiration: {error}")))?;
            item.insert("expires_at".into(), at.to_string().into());
        }

        let has_metadata = self.metadata.is_some_and(|metadata| metadata.get() != "null");
        let data_loss = has_metadata.then_some("had metadata, which was dropped");
        Ok(TranslatedItem { item: Value::Object(item).to_string(), data_loss })
    }
}

/// An entry of `consul kv export`, or of Consul's HTTP API, which capitalizes the field names.
#[derive(Deserialize)]
#[serde(expecting = "an entry with a key and a value")]
pub(super) struct ConsulItem {
    #[serde(alias = "Key")]
    pub(super) key: String,
    /// The base64-encoded value.
    #[serde(alias = "Value")]
    pub(super) value: Option<String>,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
    #[serde(rename = "Session")]
    session: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl ConsulItem {
    /// Parses an entry that has flags and no fields that Consul does not write.
    pub(super) fn recognize(text: &str) -> Option<Self> {
        let entry: Self = serde_json::from_str(text).ok()?;
        let has_only_known_fields =
            entry.others.keys().all(|name| CONSUL_INDEX_FIELDS.contains(&name.as_str()));
        (entry.flags.is_some() && has_only_known_fields).then_some(entry)
    }

    /// Describes any data of this entry that an import cannot preserve.
    pub(super) fn data_loss(&self) -> Option<&'static str> {
        let is_non_default_scope = [&self.namespace, &self.partition]
            .into_iter()
            .flatten()
            .any(|name| !matches!(name.as_str(), "" | "default"));
        let has_flags = self.flags.is_some_and(|flags| flags != 0);
        let is_locked = self.session.as_ref().is_some_and(|session| !session.is_empty());

        if is_non_default_scope {
            Some(KEY_COLLISION)
        } else if has_flags {
            Some("had flags, which were dropped")
        } else if is_locked {
            Some("had a session lock, which was dropped")
        } else {
            None
        }
    }

    fn translate(&self) -> TranslatedItem {
        let value = self.value.as_deref().unwrap_or_default();
        let item = json!({ "key": self.key, "value": value, "encoding": "base64" });
        TranslatedItem { item: item.to_string(), data_loss: self.data_loss() }
    }
}

/// A line in the format of the redis-dump tool, in an input that starts with other items. A file
/// that begins with such a line is read by `redis/json_dumps.rs` instead.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RedisDumpItem<'a> {
    db: u64,
    key: String,
    /// The TTL in seconds. It is -1 if the key does not expire, and -2 if it has expired.
    ttl: i64,
    r#type: String,
    #[serde(borrow)]
    value: &'a RawValue,
    #[serde(rename = "size")]
    _size: Option<u64>,
}

impl RedisDumpItem<'_> {
    fn translate(self) -> Result<TranslatedItem, TranslateError> {
        let Self { db, key, ttl, r#type, value, .. } = self;
        if db != 0 || r#type != "string" {
            return Err(TranslateError::Unsupported(format!(
                "the key {key:?} is not a string in database 0; import the Redis dump from a \
                 file that contains nothing else"
            )));
        }

        let text: String = serde_json::from_str(value.get()).map_err(invalid_value)?;
        let item = if ttl == REDIS_EXPIRED_TTL {
            json!({ "key": key, "value": text, "expires_at": "1970-01-01T00:00:00Z" })
        } else {
            // A negative TTL means no expiry, and 0 means that less than a second is left.
            let seconds = (ttl >= 0).then_some(ttl.max(1));
            json!({ "key": key, "value": text, "ttl": seconds })
        };
        Ok(TranslatedItem { item: item.to_string(), data_loss: None })
    }
}

/// An entry of Deno's kv-utils. The key is a list of parts, and every part and value names its
/// JavaScript type. This example becomes the key `users/7` with the value `"Ada"`:
///
/// ```text
/// {"key": [{"type": "string", "value": "users"}, {"type": "number", "value": 7}],
///  "value": {"type": "string", "value": "Ada"}}
/// ```
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DenoItem<'a> {
    #[serde(borrow)]
    key: Vec<DenoValue<'a>>,
    #[serde(borrow)]
    value: DenoValue<'a>,
    #[serde(rename = "versionstamp")]
    _versionstamp: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DenoValue<'a> {
    r#type: String,
    /// `None` for the type `undefined`.
    #[serde(borrow)]
    value: Option<&'a RawValue>,
}

impl DenoItem<'_> {
    fn translate(&self) -> Result<TranslatedItem, TranslateError> {
        let parts = self.key.iter().map(DenoValue::text).collect::<Result<Vec<_>, _>>()?;
        let key = Value::String(parts.join("/"));
        // For example, ["a/b"] and ["a", "b"] become the same key, and so do [1] and ["1"].
        let may_collide = self
            .key
            .iter()
            .zip(&parts)
            .any(|(part, text)| part.r#type != "string" || text.contains('/'));

        let (value, encoding) = self.value.value()?;
        let item = format!("{{\"key\":{key},\"value\":{value}{encoding}}}");
        Ok(TranslatedItem { item, data_loss: may_collide.then_some(KEY_COLLISION) })
    }
}

impl DenoValue<'_> {
    fn raw(&self) -> &str {
        self.value.map_or("null", RawValue::get)
    }

    /// Converts one part of a Deno key to a string.
    fn text(&self) -> Result<String, TranslateError> {
        match self.r#type.as_str() {
            "string" | "bigint" => serde_json::from_str(self.raw())
                .map_err(|error| TranslateError::Invalid(format!("invalid key: {error}"))),
            "number" | "boolean" => Ok(self.raw().to_owned()),
            other => Err(TranslateError::Unsupported(format!(
                "the key has a part of type {other}, which cannot be converted to a string"
            ))),
        }
    }

    /// Returns the value as JSON, and the text of the `encoding` field to append to the item. That
    /// text is empty unless the value is binary.
    fn value(&self) -> Result<(String, &'static str), TranslateError> {
        let raw = self.raw();
        match self.r#type.as_str() {
            "string" | "bigint" | "KvU64" | "Date" | "number" | "boolean" | "null" | "object"
            | "Array" => Ok((self.document(0)?, "")),
            "Uint8Array" | "ArrayBuffer" => {
                let text: String = serde_json::from_str(raw).map_err(invalid_value)?;
                let bytes = [&URL_SAFE_NO_PAD, &URL_SAFE, &STANDARD]
                    .iter()
                    .find_map(|engine| engine.decode(&text).ok());
                let bytes = bytes.ok_or_else(|| {
                    TranslateError::Invalid("the value is not valid base64".into())
                })?;
                Ok((Value::String(STANDARD.encode(bytes)).to_string(), ",\"encoding\":\"base64\""))
            }
            other => Err(unsupported_type(other)),
        }
    }

    /// Converts the value to a JSON document. Fails if any nested value has no JSON equivalent.
    /// As in `JSON.stringify`, an undefined field is omitted and an undefined element becomes null.
    /// `depth` is the number of arrays and objects around the value.
    fn document(&self, depth: usize) -> Result<String, TranslateError> {
        if depth > JSON_DEPTH_MAX {
            return Err(TranslateError::Invalid(format!(
                "the value is nested more than {JSON_DEPTH_MAX} levels deep"
            )));
        }

        match self.r#type.as_str() {
            "string" | "bigint" | "KvU64" | "Date" | "number" | "boolean" | "null" => {
                Ok(self.raw().to_owned())
            }
            "undefined" => Ok("null".to_owned()),
            "Array" => self.array_document(depth),
            "object" => self.object_document(depth),
            other => Err(unsupported_type(other)),
        }
    }

    fn array_document(&self, depth: usize) -> Result<String, TranslateError> {
        let elements: Vec<DenoValue<'_>> =
            serde_json::from_str(self.raw()).map_err(invalid_value)?;
        let elements = elements
            .iter()
            .map(|element| element.document(depth + 1))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(format!("[{}]", elements.join(",")))
    }

    fn object_document(&self, depth: usize) -> Result<String, TranslateError> {
        let fields: BTreeMap<String, DenoValue<'_>> =
            serde_json::from_str(self.raw()).map_err(invalid_value)?;

        let mut members = Vec::new();
        for (name, value) in fields {
            if value.r#type != "undefined" {
                members.push(format!("{}:{}", Value::from(name), value.document(depth + 1)?));
            }
        }
        Ok(format!("{{{}}}", members.join(",")))
    }
}

/// Explains why an item with the fields of another program does not match that program's format.
/// A field name that is typical of one program selects the format, whose parser supplies the error.
fn invalid_field(text: &str) -> Option<String> {
    let fields = RawFields::parse(text).filter(|fields| fields.get("key").is_some())?;

    let (program, error) = fields.0.iter().find_map(|(name, _)| match name.as_str() {
        "flags" => Some(("Consul", serde_json::from_str::<ConsulItem>(text).err()?)),
        "versionstamp" => Some(("Deno KV", serde_json::from_str::<DenoItem<'_>>(text).err()?)),
        "db" => Some(("redis-dump", serde_json::from_str::<RedisDumpItem<'_>>(text).err()?)),
        "expiration" | "expiration_ttl" | "base64" | "metadata" => {
            Some(("Cloudflare", serde_json::from_str::<CloudflareItem<'_>>(text).err()?))
        }
        _ => None,
    })?;

    Some(format!("it resembles an entry from {program}, but is invalid: {}", json_error(&error)))
}

fn invalid_value(error: serde_json::Error) -> TranslateError {
    TranslateError::Invalid(format!("invalid value: {error}"))
}

fn unsupported_type(kind: &str) -> TranslateError {
    TranslateError::Unsupported(format!(
        "the value has the Deno type {kind}, which kvstore does not support"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_of_other_programs_are_translated() {
        for (text, item) in [
            (
                r#"{"key":"a","value":"MQ==","base64":true,"expiration_ttl":60}"#,
                r#"{"encoding":"base64","key":"a","ttl":60,"value":"MQ=="}"#,
            ),
            (
                r#"{"key":"a","value":"1","expiration":1795381200}"#,
                r#"{"expires_at":"2026-11-22T21:00:00Z","key":"a","value":"1"}"#,
            ),
            (
                r#"{"key":"app/","flags":0,"value":""}"#,
                r#"{"encoding":"base64","key":"app/","value":""}"#,
            ),
            (
                concat!(
                    r#"{"key":[{"type":"string","value":"users"},{"type":"number","value":7}],"versionstamp":"06","value":{"type":"object","#,
                    r#""value":{"a":{"type":"number","value":1.10},"b":{"type":"Array","value":[{"type":"null","value":null}]}}}}"#
                ),
                r#"{"key":"users/7","value":{"a":1.10,"b":[null]}}"#,
            ),
        ] {
            assert_eq!(
                translate(text).map(|translated| translated.item),
                Ok(item.to_owned()),
                "{text}"
            );
        }
        assert!(
            translate(r#"{"key":"a","value":"1","expiration":1,"metadata":{"a":1}}"#)
                .is_ok_and(|item| item.data_loss.is_some())
        );
        let undefined = r#"{"key":[{"type":"string","value":"a"}],"value":{"type":"undefined"}}"#;
        assert!(matches!(translate(undefined), Err(TranslateError::Unsupported(_))));
        assert_eq!(
            translate(r#"{"key":"a","value":"1","tll":5}"#).err(),
            Some(TranslateError::UnknownFormat)
        );
    }
}

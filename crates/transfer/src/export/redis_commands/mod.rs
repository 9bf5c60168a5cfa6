//! Converts exported NDJSON lines to Redis commands for `redis-cli --pipe`. The commands create the
//! keys that Redis clients see through kvstore's Redis port, and replace existing keys.

mod collections;
mod encoding;
mod groups;

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::{CollectionKind, Key, MediaType, escape, redis_names};
use serde::Deserialize;
use serde_json::value::RawValue;

use self::collections::{ExportedElement, write_collection};
pub(super) use self::encoding::write_command;
use super::line::{ExportLine, INVALID_ENTRY, LineContent};
use crate::{
    append_line::{AppendField, AppendLine},
    import::DataLosses,
    json::RawFields,
};

const NAME_SHORTENED: &str =
    "had a shortened name whose original is not stored, so Redis clients will not find the data";
const EMPTY_HASH: &str =
    "held an empty JSON object and was left out, because Redis has no empty hashes";

/// The value of a collection that is stored in one entry.
#[derive(Deserialize)]
struct InlineCollection {
    elements: Vec<ExportedElement>,
    last_id: Option<String>,
}

/// Writes the commands of one export.
#[derive(Default)]
pub(super) struct RedisCommandWriter {
    /// The database that the commands so far have selected.
    database: Option<u8>,
    pub(super) losses: DataLosses,
}

impl RedisCommandWriter {
    /// Appends the commands for an entry, or for a line that appends to a collection.
    pub(super) fn write_line(&mut self, line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        match serde_json::from_slice(line) {
            Ok(append_line) => self.write_append(append_line, out),
            Err(_) => self.write_entry(ExportLine::parse(line)?, out),
        }
    }

    fn write_append(
        &mut self,
        line: AppendLine<Vec<ExportedElement>>,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let AppendLine { key, redis_name, append, expires_at, .. } = line;
        let name = self.select_database_of(&key, redis_name.as_deref(), out);
        // Only the first line of a collection has `replace`.
        if append.replace {
            self.record_lost_name(&key, redis_name.as_deref())?;
        }

        write_collection(&name, append, out);
        write_expiry(&name, expires_at.as_deref(), out)
    }

    fn write_entry(&mut self, line: ExportLine, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let ExportLine { key, redis_name, content, content_type, expires_at } = line;
        let name = self.select_database_of(&key, redis_name.as_deref(), out);
        self.record_lost_name(&key, redis_name.as_deref())?;

        let media_type = content_type.and_then(|text| MediaType::new(&text).ok());
        let is_document = matches!(content, LineContent::Document(_));
        let value = match content {
            LineContent::Document(text) | LineContent::Text(text) => text.into_bytes(),
            LineContent::Base64(text) => STANDARD.decode(text).context(INVALID_ENTRY)?,
        };

        // Redis clients see a JSON object as a hash.
        if is_document
            && let Ok(json) = str::from_utf8(&value)
            && let Some(RawFields(fields)) = RawFields::parse(json)
        {
            if fields.is_empty() {
                self.losses.add(EMPTY_HASH, &Key::new(&key)?);
                return Ok(());
            }
            let elements = fields.into_iter().map(hash_element).collect();
            let hash = InlineCollection { elements, last_id: None };
            write_inline_collection(&name, CollectionKind::Hash, hash, out);
        } else if let Some(kind) = CollectionKind::of(media_type.as_ref()) {
            let collection = serde_json::from_slice(&value).context(INVALID_ENTRY)?;
            write_inline_collection(&name, kind, collection, out);
        } else {
            write_command(&[b"SET", &name, &value], out);
        }

        write_expiry(&name, expires_at.as_deref(), out)
    }

    /// Selects the database of a key and returns the key's Redis name.
    fn select_database_of(
        &mut self,
        key: &str,
        redis_name: Option<&str>,
        out: &mut Vec<u8>,
    ) -> Vec<u8> {
        let (mut database, mut name) = redis_names::split_database(key);
        // A key that is only a database prefix, such as `db1:`, has no name in that database. It
        // keeps its whole key as its name, in database 0.
        if name.is_empty() {
            database = 0;
            name = key;
        }

        if self.database != Some(database) {
            self.database = Some(database);
            write_command(&[b"SELECT", database.to_string().as_bytes()], out);
        }
        redis_names::name_of(redis_name.unwrap_or(name))
    }

    /// Records a loss if the key is a shortened name whose original is not stored.
    fn record_lost_name(&mut self, key: &str, redis_name: Option<&str>) -> anyhow::Result<()> {
        if redis_name.is_none() && redis_names::is_shortened(key) {
            self.losses.add(NAME_SHORTENED, &Key::new(key)?);
        }
        Ok(())
    }
}

/// Converts a field of a JSON object. A value that is not a string becomes its JSON text.
fn hash_element((name, value): (String, &RawValue)) -> ExportedElement {
    let text = serde_json::from_str(value.get());
    let text = text.unwrap_or_else(|_| escape::to_text(value.get().as_bytes()).into_owned());
    ExportedElement::Several(vec![name, text])
}

fn write_inline_collection(
    name: &[u8],
    kind: CollectionKind,
    collection: InlineCollection,
    out: &mut Vec<u8>,
) {
    let InlineCollection { elements, last_id } = collection;
    let append = AppendField { kind, replace: true, last_id, elements, groups: Vec::new() };
    write_collection(name, append, out);
}

fn write_expiry(name: &[u8], expires_at: Option<&str>, out: &mut Vec<u8>) -> anyhow::Result<()> {
    if let Some(text) = expires_at {
        let millis = text.parse::<jiff::Timestamp>().context(INVALID_ENTRY)?.as_millisecond();
        write_command(&[b"PEXPIREAT", name, millis.to_string().as_bytes()], out);
    }
    Ok(())
}

//! Converts exported NDJSON lines to Redis commands for `redis-cli --pipe`. The commands create the
//! keys that Redis clients see through kvstore's Redis port, and replace existing keys.

use anyhow::Context;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::{CollectionKind, GroupRecord, Key, MediaType, escape, redis_names};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::line::{ExportLine, INVALID_ENTRY, LineContent};
use crate::{
    append_line::{AppendField, AppendLine},
    import::DataLosses,
    json::RawFields,
    limits::IMPORT_BATCH_ITEMS_MAX,
};

const NAME_SHORTENED: &str =
    "had a shortened name whose original is not stored, so Redis clients will not find the data";
const EMPTY_HASH: &str =
    "held an empty JSON object and was left out, because Redis has no empty hashes";

/// An element in its JSON form, which is one string or an array of strings.
#[derive(Deserialize)]
#[serde(untagged)]
enum ExportedElement {
    One(String),
    Several(Vec<String>),
}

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
        if let Ok(AppendLine { key, redis_name, append, expires_at, .. }) =
            serde_json::from_slice(line)
        {
            let name = self.select(&key, redis_name.as_deref(), append.replace, out)?;
            write_collection(&name, append, out);
            return write_expiry(&name, expires_at.as_deref(), out);
        }
        let ExportLine { key, redis_name, content, content_type, expires_at } =
            ExportLine::parse(line)?;
        let name = self.select(&key, redis_name.as_deref(), true, out)?;
        let media_type = content_type.and_then(|text| MediaType::new(&text).ok());
        let (value, is_document) = match content {
            LineContent::Document(json) => (json.into_bytes(), true),
            LineContent::Text(text) => (text.into_bytes(), false),
            LineContent::Base64(text) => (STANDARD.decode(text).context(INVALID_ENTRY)?, false),
        };
        let fields = is_document.then(|| RawFields::parse(str::from_utf8(&value).ok()?)).flatten();
        if let Some(RawFields(fields)) = fields {
            if fields.is_empty() {
                self.losses.add(EMPTY_HASH, &Key::new(&key)?);
                return Ok(());
            }
            let elements = fields.into_iter().map(hash_element).collect();
            let kind = CollectionKind::Hash;
            write_collection(
                &name,
                AppendField { kind, replace: true, last_id: None, elements, groups: Vec::new() },
                out,
            );
        } else if let Some(kind) = CollectionKind::of(media_type.as_ref()) {
            let InlineCollection { elements, last_id } =
                serde_json::from_slice(&value).context(INVALID_ENTRY)?;
            write_collection(
                &name,
                AppendField { kind, replace: true, last_id, elements, groups: Vec::new() },
                out,
            );
        } else {
            write_command(&[b"SET", &name, &value], out);
        }

        write_expiry(&name, expires_at.as_deref(), out)
    }

    /// Selects the database of a key and returns the key's Redis name.
    fn select(
        &mut self,
        key: &str,
        redis_name: Option<&str>,
        is_first_line: bool,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<Vec<u8>> {
        let (database, name) = match redis_names::split_database(key) {
            (_, "") => (0, key),
            split => split,
        };
        if self.database.replace(database) != Some(database) {
            write_command(&[b"SELECT", database.to_string().as_bytes()], out);
        }
        if is_first_line && redis_name.is_none() && redis_names::is_shortened(key) {
            self.losses.add(NAME_SHORTENED, &Key::new(key)?);
        }
        Ok(redis_names::name_of(redis_name.unwrap_or(name)))
    }
}

/// Converts a field of a JSON object. A value that is not a string becomes its JSON text.
fn hash_element((name, value): (String, &RawValue)) -> ExportedElement {
    let text = serde_json::from_str(value.get());
    let text = text.unwrap_or_else(|_| escape::to_text(value.get().as_bytes()).into_owned());
    ExportedElement::Several(vec![name, text])
}

fn write_collection(name: &[u8], append: AppendField<Vec<ExportedElement>>, out: &mut Vec<u8>) {
    let AppendField { kind, replace, last_id, elements, groups } = append;
    if replace {
        write_command(&[b"DEL", name], out);
    }
    let (command, elements_per_command): (&[u8], _) = match kind {
        CollectionKind::List => (b"RPUSH", IMPORT_BATCH_ITEMS_MAX),
        CollectionKind::SortedSet => (b"ZADD", IMPORT_BATCH_ITEMS_MAX),
        CollectionKind::Hash => (b"HSET", IMPORT_BATCH_ITEMS_MAX),
        CollectionKind::Stream => (b"XADD", 1),
        _ => (b"SADD", IMPORT_BATCH_ITEMS_MAX),
    };
    for chunk in elements.chunks(elements_per_command) {
        let mut texts = Vec::new();
        for element in chunk {
            match element {
                ExportedElement::One(text) => texts.push(text),
                // ZADD takes the score before the member.
                ExportedElement::Several(pair) if kind == CollectionKind::SortedSet => {
                    texts.extend(pair.iter().rev());
                }
                ExportedElement::Several(several) => texts.extend(several),
            }
        }
        let arguments: Vec<_> = texts.into_iter().map(|text| escape::to_bytes(text)).collect();
        let arguments = [command, name].into_iter().chain(arguments.iter().map(Vec::as_slice));
        write_command(&arguments.collect::<Vec<_>>(), out);
    }
    let Some(last_id) = last_id else { return };
    groups.iter().for_each(|record| write_group_record(name, &last_id, record, out));
    match elements.last() {
        Some(ExportedElement::Several(entry)) if entry.first() == Some(&last_id) => return,
        // Adding an entry and trimming it at once creates an empty stream.
        None if replace => write_command(&[b"XADD", name, b"MAXLEN", b"0", b"0-1", b"x", b""], out),
        _ => {}
    }
    write_command(&[b"XSETID", name, last_id.as_bytes()], out);
}

fn write_group_record(key: &[u8], last_id: &str, record: &GroupRecord, out: &mut Vec<u8>) {
    let (command, names, rest) = match record {
        GroupRecord::Stream { entries_added: added, max_deleted_entry_id: deleted } => {
            ("XSETID", vec![], format!("{last_id} ENTRIESADDED {added} MAXDELETEDID {deleted}"))
        }
        GroupRecord::Group { name, last_delivered_id: id, entries_read } => (
            "XGROUP CREATE",
            vec![name],
            format!("{id} ENTRIESREAD {}", entries_read.map_or(-1, i128::from)),
        ),
        GroupRecord::Consumer { group, name, .. } => {
            ("XGROUP CREATECONSUMER", vec![group, name], String::new())
        }
        GroupRecord::Pending { group, consumer, id, delivery_time: time, deliveries } => (
            "XCLAIM",
            vec![group, consumer],
            format!("0 {id} TIME {time} RETRYCOUNT {deliveries} FORCE JUSTID"),
        ),
        _ => return,
    };
    let names = Vec::from_iter(names.into_iter().map(|name| escape::to_bytes(name)));
    let words = |text| str::split_whitespace(text).map(str::as_bytes);
    let arguments =
        words(command).chain([key]).chain(names.iter().map(Vec::as_slice)).chain(words(&rest));
    write_command(&Vec::from_iter(arguments), out);
}

fn write_expiry(name: &[u8], expires_at: Option<&str>, out: &mut Vec<u8>) -> anyhow::Result<()> {
    if let Some(text) = expires_at {
        let millis = text.parse::<jiff::Timestamp>().context(INVALID_ENTRY)?.as_millisecond();
        write_command(&[b"PEXPIREAT", name, millis.to_string().as_bytes()], out);
    }
    Ok(())
}

fn write_command(arguments: &[&[u8]], out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", arguments.len()).bytes());
    for argument in arguments {
        out.extend(format!("${}\r\n", argument.len()).bytes());
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

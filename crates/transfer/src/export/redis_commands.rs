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

/// The `ENTRIESREAD` argument for a consumer group whose number of read entries is unknown.
const ENTRIES_READ_UNKNOWN: i128 = -1;

/// An element in its JSON form, which is one string or an array of strings.
#[derive(Deserialize)]
#[serde(untagged)]
enum ExportedElement {
    One(String),
    Several(Vec<String>),
}

/// A field of a hash that has a TTL.
struct ExpiringField<'a> {
    name: &'a str,
    /// The expiry time in Unix milliseconds.
    deadline: &'a str,
}

impl ExportedElement {
    /// Returns `None` unless this element of a hash has a deadline.
    fn expiring_field(&self) -> Option<ExpiringField<'_>> {
        let Self::Several(strings) = self else { return None };
        let [name, _value, deadline] = strings.as_slice() else { return None };
        Some(ExpiringField { name, deadline })
    }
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
        let name = self.select(&key, redis_name.as_deref(), out);
        // Only the first line of a collection has `replace`.
        if append.replace {
            self.record_lost_name(&key, redis_name.as_deref())?;
        }

        write_collection(&name, append, out);
        write_expiry(&name, expires_at.as_deref(), out)
    }

    fn write_entry(&mut self, line: ExportLine, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let ExportLine { key, redis_name, content, content_type, expires_at } = line;
        let name = self.select(&key, redis_name.as_deref(), out);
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
    fn select(&mut self, key: &str, redis_name: Option<&str>, out: &mut Vec<u8>) -> Vec<u8> {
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

fn write_collection(name: &[u8], append: AppendField<Vec<ExportedElement>>, out: &mut Vec<u8>) {
    let AppendField { kind, replace, last_id, elements, groups } = append;
    if replace {
        write_command(&[b"DEL", name], out);
    }
    write_elements(name, kind, &elements, out);

    // Only a stream has a last ID and consumer groups.
    let Some(last_id) = last_id else { return };
    for record in &groups {
        write_group_record(name, &last_id, record, out);
    }

    if ends_with_entry(&elements, &last_id) {
        // The last `XADD` has already set the ID.
        return;
    }

    // `XSETID` requires the stream to exist. Adding a placeholder entry and trimming it at once
    // creates an empty stream.
    let is_empty_stream = replace && elements.is_empty();
    if is_empty_stream {
        write_command(&[b"XADD", name, b"MAXLEN", b"0", b"0-1", b"x", b""], out);
    }
    write_command(&[b"XSETID", name, last_id.as_bytes()], out);
}

/// Returns whether the last entry of a stream has this ID, which is the entry's first string.
fn ends_with_entry(entries: &[ExportedElement], id: &str) -> bool {
    let Some(ExportedElement::Several(entry)) = entries.last() else { return false };
    entry.first().is_some_and(|entry_id| entry_id == id)
}

fn write_elements(
    name: &[u8],
    kind: CollectionKind,
    elements: &[ExportedElement],
    out: &mut Vec<u8>,
) {
    let (command, elements_per_command): (&[u8], _) = match kind {
        CollectionKind::List => (b"RPUSH", IMPORT_BATCH_ITEMS_MAX),
        CollectionKind::SortedSet => (b"ZADD", IMPORT_BATCH_ITEMS_MAX),
        CollectionKind::Hash => (b"HSET", IMPORT_BATCH_ITEMS_MAX),
        CollectionKind::Stream => (b"XADD", 1),
        _ => (b"SADD", IMPORT_BATCH_ITEMS_MAX),
    };

    for chunk in elements.chunks(elements_per_command) {
        let strings = element_strings(kind, chunk);
        let mut arguments = vec![command, name];
        arguments.extend(strings.iter().map(Vec::as_slice));
        write_command(&arguments, out);

        if kind == CollectionKind::Hash {
            write_field_deadlines(name, chunk, out);
        }
    }
}

/// Writes one `HPEXPIREAT` for each run of fields that expire at the same time.
fn write_field_deadlines(name: &[u8], elements: &[ExportedElement], out: &mut Vec<u8>) {
    let expiring: Vec<_> = elements.iter().filter_map(ExportedElement::expiring_field).collect();

    for run in expiring.chunk_by(|left, right| left.deadline == right.deadline) {
        let Some(first) = run.first() else { continue };
        let count = run.len().to_string();
        let fields: Vec<_> = run.iter().map(|field| escape::to_bytes(field.name)).collect();

        let mut arguments =
            vec![b"HPEXPIREAT", name, first.deadline.as_bytes(), b"FIELDS", count.as_bytes()];
        arguments.extend(fields.iter().map(Vec::as_slice));
        write_command(&arguments, out);
    }
}

/// Returns the unescaped strings of the elements, in the order in which Redis expects them.
fn element_strings(kind: CollectionKind, elements: &[ExportedElement]) -> Vec<Vec<u8>> {
    let mut texts = Vec::new();
    for element in elements {
        match element {
            ExportedElement::One(text) => texts.push(text),
            ExportedElement::Several(strings) => match kind {
                // ZADD takes the score before the member.
                CollectionKind::SortedSet => texts.extend(strings.iter().rev()),
                // HSET does not take the deadline that may follow the field and its value.
                CollectionKind::Hash => texts.extend(strings.iter().take(2)),
                _ => texts.extend(strings),
            },
        }
    }

    texts.into_iter().map(|text| escape::to_bytes(text)).collect()
}

/// A command that restores one [`GroupRecord`]. The key of the stream follows `command`.
struct GroupCommand<'a> {
    command: &'static str,
    /// The escaped names of the group and the consumer, which may contain spaces.
    names: Vec<&'a str>,
    /// The remaining arguments, separated by spaces.
    trailing_arguments: String,
}

impl<'a> GroupCommand<'a> {
    /// Returns `None` for an unknown type of record.
    fn from_record(record: &'a GroupRecord, last_id: &str) -> Option<Self> {
        Some(match record {
            GroupRecord::Stream { entries_added: added, max_deleted_entry_id: deleted } => Self {
                command: "XSETID",
                names: vec![],
                trailing_arguments: format!(
                    "{last_id} ENTRIESADDED {added} MAXDELETEDID {deleted}"
                ),
            },
            GroupRecord::Group { name, last_delivered_id: id, entries_read } => Self {
                command: "XGROUP CREATE",
                names: vec![name],
                trailing_arguments: format!(
                    "{id} ENTRIESREAD {}",
                    entries_read.map_or(ENTRIES_READ_UNKNOWN, i128::from)
                ),
            },
            GroupRecord::Consumer { group, name, .. } => Self {
                command: "XGROUP CREATECONSUMER",
                names: vec![group, name],
                trailing_arguments: String::new(),
            },
            // With `FORCE` and a minimum idle time of 0, `XCLAIM` creates the pending entry.
            GroupRecord::Pending { group, consumer, id, delivery_time: time, deliveries } => Self {
                command: "XCLAIM",
                names: vec![group, consumer],
                trailing_arguments: format!(
                    "0 {id} TIME {time} RETRYCOUNT {deliveries} FORCE JUSTID"
                ),
            },
            _ => return None,
        })
    }
}

fn write_group_record(key: &[u8], last_id: &str, record: &GroupRecord, out: &mut Vec<u8>) {
    let Some(GroupCommand { command, names, trailing_arguments }) =
        GroupCommand::from_record(record, last_id)
    else {
        return;
    };
    let names: Vec<_> = names.into_iter().map(escape::to_bytes).collect();

    let mut arguments: Vec<_> = command.split_whitespace().map(str::as_bytes).collect();
    arguments.push(key);
    arguments.extend(names.iter().map(Vec::as_slice));
    arguments.extend(trailing_arguments.split_whitespace().map(str::as_bytes));
    write_command(&arguments, out);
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

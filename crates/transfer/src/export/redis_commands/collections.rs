//! Writes the Redis commands that add elements to a list, set, sorted set, hash or stream.

use kvstore_types::{CollectionKind, escape};
use serde::Deserialize;

use super::{encoding::write_command, groups::write_group_record};
use crate::{append_line::AppendField, limits::IMPORT_BATCH_ITEMS_MAX};

/// An element in its JSON form, which is one string or an array of strings.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum ExportedElement {
    One(String),
    Several(Vec<String>),
}

pub(super) fn write_collection(
    name: &[u8],
    append: AppendField<Vec<ExportedElement>>,
    out: &mut Vec<u8>,
) {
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

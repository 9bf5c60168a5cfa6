//! Checks and parses the inline heads that clients store. A client may use any JSON layout, for
//! example with whitespace.

use std::collections::HashSet;

use kvstore_types::CollectionKind;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::PAGED_START;
use crate::{
    formats::element::{DEFAULT_SEQUENCE, Element, parse_stream_id},
    limits::{INLINE_ELEMENTS_MAX, INLINE_HEAD_BYTES_MAX},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InlineJson<'a> {
    length: usize,
    #[serde(borrow)]
    elements: Vec<&'a RawValue>,
    last_id: Option<&'a str>,
}

/// Checks a head that a client wants to store.
pub fn check_inline_head(kind: CollectionKind, bytes: &[u8]) -> Result<(), String> {
    if bytes.len() > INLINE_HEAD_BYTES_MAX {
        return Err(format!("it is larger than {INLINE_HEAD_BYTES_MAX} bytes"));
    }
    if bytes.starts_with(PAGED_START.as_bytes()) {
        return Err("it refers to stored elements instead of containing them".into());
    }

    if kind == CollectionKind::Hash {
        return Err("a hash must be stored as a JSON object".into());
    }

    let (elements, last_key) = parse_inline(kind, bytes)?;
    if elements.len() > INLINE_ELEMENTS_MAX {
        return Err(format!("it has more than {INLINE_ELEMENTS_MAX} elements"));
    }

    if elements.is_empty() && kind != CollectionKind::Stream {
        return Err("only a stream can be empty".into());
    }

    let checked = match kind {
        CollectionKind::Stream => check_stream_ids(&elements, last_key),
        CollectionKind::List => Ok(()),
        _ => check_members(&elements),
    };
    checked.map_err(String::from)
}

/// Decodes an inline head in any layout. Returns its elements and the head's `last_key`, which is a
/// stream's last ID, a set's insertion counter, or else 0.
pub(super) fn parse_inline(
    kind: CollectionKind,
    bytes: &[u8],
) -> Result<(Vec<Element>, u128), String> {
    let json = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8")?;
    let head: InlineJson<'_> = serde_json::from_str(json).map_err(|e| e.to_string())?;
    // Serde would also accept the fields as a JSON array, so check for the opening brace.
    if head.length != head.elements.len() || !json.trim_start().starts_with('{') {
        return Err("it must be an object whose length is the number of its elements".into());
    }

    let mut elements = Vec::with_capacity(head.length + 1);
    let mut last_key = last_id(kind, head.last_id)?;
    for (index, json) in head.elements.into_iter().enumerate() {
        let mut element = Element::from_json(kind, json.get())
            .map_err(|problem| format!("element {index} {problem}"))?;
        if kind == CollectionKind::Set {
            last_key += 1;
            element.sort_key = last_key;
        }
        elements.push(element);
    }
    Ok((elements, last_key))
}

fn last_id(kind: CollectionKind, text: Option<&str>) -> Result<u128, &'static str> {
    match (kind, text) {
        (CollectionKind::Stream, text) => text
            .and_then(|text| parse_stream_id(text.as_bytes(), DEFAULT_SEQUENCE))
            .ok_or("a stream needs a valid last_id"),
        (_, Some(_)) => Err("only a stream has a last_id"),
        (_, None) => Ok(0),
    }
}

fn check_stream_ids(entries: &[Element], last_id: u128) -> Result<(), &'static str> {
    let mut previous = 0;
    for entry in entries {
        if entry.sort_key <= previous || entry.sort_key > last_id {
            return Err("its IDs must increase and must not exceed last_id");
        }
        previous = entry.sort_key;
    }
    Ok(())
}

/// Checks the elements of a set or a sorted set.
fn check_members(elements: &[Element]) -> Result<(), &'static str> {
    let mut members = HashSet::new();
    for element in elements {
        let is_new = members.insert(&element.payload);
        if !is_new {
            return Err("its members must be distinct");
        }
    }

    if !elements.is_sorted_by_key(|element| (element.sort_key, &element.payload)) {
        return Err("it must be sorted by score and then by member");
    }
    Ok(())
}

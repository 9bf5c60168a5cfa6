//! Deserialization of the body of a restore, from JSON to domain types.

use kvstore_types::{
    BatchError, Header, Key, RESTORED_NUMBER_MAX, RestoreBatch, RestoreItem, Revision, Timestamp,
    WireEntry, limits::BATCH_ITEMS_MAX,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    json::{self, Text},
    put_body::{GivenValue, value_of},
    time::parse_time,
};
use crate::problem::{Faults, Kind, Problem};

/// Parses the body of a restore.
///
/// # Errors
/// 400 with each fault.
pub(crate) fn parse_restore(body: &[u8]) -> Result<RestoreBatch, Problem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;
    let mut faults = Faults::default();
    let batch = batch(text, &mut faults);
    batch
        .filter(|_| faults.count() == 0)
        .ok_or_else(|| Problem::with_faults(Kind::BadItems, faults))
}

fn batch(text: &str, faults: &mut Faults) -> Option<RestoreBatch> {
    let [expected, items] = json::members(text, "", &["if_applied_revision", "items"], faults)?;
    let expected: Option<u64> = required(expected, "", "if_applied_revision", "a revision", faults);
    if expected.is_some_and(|revision| revision > RESTORED_NUMBER_MAX) {
        faults.push(
            "/if_applied_revision",
            format!("a revision is a whole number up to {RESTORED_NUMBER_MAX}"),
        );
        return None;
    }
    let raw = json::elements(
        items,
        "items",
        BATCH_ITEMS_MAX,
        |items| BatchError::TooLong { items }.to_string(),
        faults,
    )?;
    let before = faults.count();
    let items: Vec<_> = raw
        .into_iter()
        .enumerate()
        .filter_map(|(index, raw)| item(raw, &format!("/items/{index}"), faults))
        .collect();
    if faults.count() > before {
        return None;
    }
    match RestoreBatch::new(Revision(expected?), items) {
        Ok(batch) => Some(batch),
        Err(BatchError::DuplicateKeys(duplicates)) => {
            for (at, first) in duplicates {
                faults.push(
                    format!("/items/{at}/key"),
                    format!("the key occurs twice: here and at /items/{first}"),
                );
            }
            None
        }
        Err(error) => {
            faults.push("/items", error.to_string());
            None
        }
    }
}

fn item(raw: &RawValue, at: &str, faults: &mut Faults) -> Option<RestoreItem> {
    let before = faults.count();
    let WireEntry {
        key,
        value,
        encoding,
        content_type,
        version,
        revision,
        created_at,
        updated_at,
        expires_at,
    } = WireEntry::from_texts(json::members(raw.get(), at, &WireEntry::NAMES, faults)?);
    let key = required(key, at, "key", "a string", faults);
    let key = key.and_then(|Text(key)| {
        Key::new(&key)
            .map_err(|error| faults.push(json::pointer(at, "key"), error.to_string()))
            .ok()
    });
    let value = required(value, at, "value", "JSON", faults);
    let faults_of_key = faults.count();
    let given = GivenValue::read(at, [value, encoding, content_type, None], faults);
    let value = given.value.filter(|_| faults.count() == faults_of_key);
    let value = value_of(
        value,
        given.encoding.as_deref(),
        given.content_type.as_deref(),
        || at.to_owned(),
        faults,
    );
    let version = required(version, at, "version", "a whole number", faults);
    let revision = required(revision, at, "revision", "a whole number", faults).map(Revision);
    let (created_at, updated_at) =
        (time(created_at, at, "created_at", faults), time(updated_at, at, "updated_at", faults));
    let expires_at = expires_at
        .filter(|raw| raw.get() != "null")
        .and_then(|raw| time(Some(raw), at, "expires_at", faults));
    (faults.count() == before).then_some(())?;
    let header = Header {
        version: version?,
        revision: revision?,
        created_at: created_at?,
        updated_at: updated_at?,
        expires_at,
        value_len: 0,
    };
    RestoreItem::new(key?, header, value?).map_err(|error| faults.push(at, error.to_string())).ok()
}

fn time(raw: Option<&RawValue>, at: &str, name: &str, faults: &mut Faults) -> Option<Timestamp> {
    let Text(text) = required(raw, at, name, "a string", faults)?;
    let parsed = parse_time(&text);
    if parsed.is_none() {
        faults.push(json::pointer(at, name), "it must be a time like 2026-11-22T21:00:00.000000Z");
    }
    parsed
}

fn required<'a, T: Deserialize<'a>>(
    raw: Option<&'a RawValue>,
    at: &str,
    name: &str,
    must: &str,
    faults: &mut Faults,
) -> Option<T> {
    match raw {
        Some(raw) => json::member(raw, || json::pointer(at, name), must, faults),
        None => {
            faults.push(json::pointer(at, name), "the member is missing");
            None
        }
    }
}

//! Parses and validates the JSON body of a restore request.

use bytes::Bytes;
use kvstore_service::LongName;
use kvstore_types::{
    BatchError, Header, Key, RESTORED_NUMBER_MAX, RestoreBatch, RestoreItem, Revision, Timestamp,
    WireEntry, limits::BATCH_ITEMS_MAX,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    json::{self, JsonString},
    put_body::{ValueInput, validate_value},
    redis_name::read_redis_name,
    time::parse_time,
};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::attachment::{attach_value, not_one_empty_item},
};

/// Parses the body of a restore request.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_restore(
    body: &[u8],
    attachment: Option<Bytes>,
) -> Result<(RestoreBatch, Vec<LongName>), ApiProblem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;

    let mut errors = ValidationErrors::default();
    let mut names = Vec::new();
    let batch = batch(text, &mut names, &mut errors)
        .filter(|_| errors.count() == 0)
        .ok_or_else(|| ApiProblem::with_errors(ProblemKind::BadBody, errors))?;
    let Some(attachment) = attachment else { return Ok((batch, names)) };
    let [item] = batch.items() else { return Err(not_one_empty_item()) };
    let item =
        RestoreItem::new(item.key.clone(), item.header, attach_value(&item.value, attachment)?);
    let batch = RestoreBatch::new(batch.expected(), Vec::from_iter(item));
    Ok((batch.map_err(|_| not_one_empty_item())?, names))
}

fn batch(
    text: &str,
    names: &mut Vec<LongName>,
    errors: &mut ValidationErrors,
) -> Option<RestoreBatch> {
    let [expected, items] = json::fields(text, "", &["if_applied_revision", "items"], errors)?;
    let expected: Option<u64> =
        required_field(expected, "", "if_applied_revision", "a revision", errors);
    if expected.is_some_and(|revision| revision > RESTORED_NUMBER_MAX) {
        errors.push(
            "/if_applied_revision",
            format!("must be an integer from 0 to {RESTORED_NUMBER_MAX}"),
        );
        return None;
    }
    let raw = json::elements(
        items,
        "items",
        BATCH_ITEMS_MAX,
        |items| BatchError::TooLong { items }.to_string(),
        errors,
    )?;
    let errors_before = errors.count();
    let items: Vec<_> = raw
        .into_iter()
        .enumerate()
        .filter_map(|(index, raw)| parse_item(raw, &format!("/items/{index}"), names, errors))
        .collect();
    if errors.count() > errors_before {
        return None;
    }

    match RestoreBatch::new(Revision(expected?), items) {
        Ok(batch) => Some(batch),
        Err(BatchError::DuplicateKeys(duplicates)) => {
            for (at, first) in duplicates {
                errors.push(
                    format!("/items/{at}/key"),
                    format!("the key is a duplicate of the key at /items/{first}"),
                );
            }
            None
        }
        Err(error) => {
            errors.push("/items", error.to_string());
            None
        }
    }
}

fn parse_item(
    raw: &RawValue,
    at: &str,
    names: &mut Vec<LongName>,
    errors: &mut ValidationErrors,
) -> Option<RestoreItem> {
    let errors_before = errors.count();
    let (fields, [redis_name]) =
        json::field_groups(raw.get(), at, &WireEntry::NAMES, &["redis_name"], errors)?;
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
    } = WireEntry::from_texts(fields);
    let key = required_field(key, at, "key", "a string", errors);
    let key = key.and_then(|JsonString(key)| {
        Key::new(&key)
            .map_err(|error| errors.push(json::pointer(at, "key"), error.to_string()))
            .ok()
    });
    names.extend(redis_name.and_then(|raw| read_redis_name(raw, key.as_ref()?, at, errors)));
    let value = required_field(value, at, "value", "JSON", errors);
    let errors_before_value = errors.count();
    let input = ValueInput::read(at, [value, encoding, content_type, None], errors);
    let value = input.value.filter(|_| errors.count() == errors_before_value);
    let value = validate_value(
        value,
        input.encoding.as_deref(),
        input.content_type.as_deref(),
        || at.to_owned(),
        errors,
    );
    let version = required_field(version, at, "version", "a non-negative integer", errors);
    let revision =
        required_field(revision, at, "revision", "a non-negative integer", errors).map(Revision);
    let (created_at, updated_at) = (
        timestamp_field(created_at, at, "created_at", errors),
        timestamp_field(updated_at, at, "updated_at", errors),
    );
    let expires_at = expires_at
        .filter(|raw| raw.get() != "null")
        .and_then(|raw| timestamp_field(Some(raw), at, "expires_at", errors));
    (errors.count() == errors_before).then_some(())?;
    let header = Header {
        version: version?,
        revision: revision?,
        created_at: created_at?,
        updated_at: updated_at?,
        expires_at,
        value_len: 0,
    };
    RestoreItem::new(key?, header, value?).map_err(|error| errors.push(at, error.to_string())).ok()
}

fn timestamp_field(
    raw: Option<&RawValue>,
    at: &str,
    name: &str,
    errors: &mut ValidationErrors,
) -> Option<Timestamp> {
    let JsonString(text) = required_field(raw, at, name, "a string", errors)?;

    let parsed = parse_time(&text);
    if parsed.is_none() {
        errors.push(
            json::pointer(at, name),
            "must be a timestamp such as 2026-11-22T21:00:00.000000Z",
        );
    }
    parsed
}

fn required_field<'a, T: Deserialize<'a>>(
    raw: Option<&'a RawValue>,
    at: &str,
    name: &str,
    expected_type: &str,
    errors: &mut ValidationErrors,
) -> Option<T> {
    match raw {
        Some(raw) => json::field(raw, || json::pointer(at, name), expected_type, errors),
        None => {
            errors.push(json::pointer(at, name), "the field is missing");
            None
        }
    }
}

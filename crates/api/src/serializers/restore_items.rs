//! Parses and validates the JSON body of a restore request.

use bytes::Bytes;
use kvstore_service::LongName;
use kvstore_types::{
    BatchError, Header, RESTORED_NUMBER_MAX, RestoreBatch, RestoreItem, Revision, Timestamp, Value,
    WireEntry,
};
use serde_json::value::RawValue;

use super::{
    json::{self, JsonString, required_field},
    put_body::{ValueInput, validate_value},
    redis_name::read_redis_name,
    time::parse_time,
};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::attachment::{attach_value, not_one_empty_item},
};

/// Parses the body of a restore request. Also returns the original Redis names of the keys that are
/// stored under a shortened name.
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
    let batch = match read_batch(text, &mut names, &mut errors) {
        Some(batch) if errors.count() == 0 => batch,
        _ => return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    };

    match attachment {
        Some(attachment) => Ok((with_attachment(&batch, attachment)?, names)),
        None => Ok((batch, names)),
    }
}

/// Returns a batch in which the attachment is the value of the only item of `batch`.
fn with_attachment(batch: &RestoreBatch, attachment: Bytes) -> Result<RestoreBatch, ApiProblem> {
    let [item] = batch.items() else { return Err(not_one_empty_item()) };

    let value = attach_value(&item.value, attachment)?;
    let item =
        RestoreItem::new(item.key.clone(), item.header, value).map_err(|_| not_one_empty_item())?;
    RestoreBatch::new(batch.expected(), vec![item]).map_err(|_| not_one_empty_item())
}

fn read_batch(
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

    let raw_items = json::batch_items(items, errors)?;
    let errors_before = errors.count();
    let items: Vec<_> = raw_items
        .into_iter()
        .enumerate()
        .filter_map(|(index, raw)| parse_item(raw, &format!("/items/{index}"), names, errors))
        .collect();
    if errors.count() > errors_before {
        return None;
    }

    match RestoreBatch::new(Revision(expected?), items) {
        Ok(batch) => Some(batch),
        Err(error) => {
            record_batch_error(error, errors);
            None
        }
    }
}

fn record_batch_error(error: BatchError, errors: &mut ValidationErrors) {
    match error {
        BatchError::DuplicateKeys(duplicates) => {
            for (index, first) in duplicates {
                errors.push(
                    format!("/items/{index}/key"),
                    format!("the key is a duplicate of the key at /items/{first}"),
                );
            }
        }
        error => errors.push("/items", error.to_string()),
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
    let entry = WireEntry::from_texts(fields);

    let key = required_field(entry.key, at, "key", "a string", errors)
        .and_then(|JsonString(text)| json::validate_key(&text, || at.to_owned(), errors));
    if let Some(key) = &key
        && let Some(raw) = redis_name
    {
        names.extend(read_redis_name(raw, key, at, errors));
    }

    let value = read_value(&entry, at, errors);
    let header = read_header(&entry, at, errors);
    if errors.count() > errors_before {
        return None;
    }

    let item = RestoreItem::new(key?, header?, value?);
    json::ok_or_record(item, || at.to_owned(), errors)
}

fn read_value(entry: &WireEntry<'_>, at: &str, errors: &mut ValidationErrors) -> Option<Value> {
    let value = required_field(entry.value, at, "value", "JSON", errors);

    let errors_before = errors.count();
    // An exported entry has `expires_at` instead of a TTL.
    let ttl = None;
    let input = ValueInput::read(at, [value, entry.encoding, entry.content_type, ttl], errors);
    if errors.count() > errors_before {
        return None;
    }

    validate_value(
        input.value,
        input.encoding.as_deref(),
        input.content_type.as_deref(),
        || at.to_owned(),
        errors,
    )
}

/// Reads an entry's metadata. It reads every field before it returns, so all errors are recorded.
fn read_header(entry: &WireEntry<'_>, at: &str, errors: &mut ValidationErrors) -> Option<Header> {
    let version = required_field(entry.version, at, "version", "a non-negative integer", errors);
    let revision = required_field(entry.revision, at, "revision", "a non-negative integer", errors);
    let created_at = timestamp_field(entry.created_at, at, "created_at", errors);
    let updated_at = timestamp_field(entry.updated_at, at, "updated_at", errors);
    let expires_at = entry
        .expires_at
        .filter(|raw| raw.get() != "null")
        .and_then(|raw| timestamp_field(Some(raw), at, "expires_at", errors));

    Some(Header {
        version: version?,
        revision: Revision(revision?),
        created_at: created_at?,
        updated_at: updated_at?,
        expires_at,
        // `RestoreItem::new` sets the length from the value.
        value_len: 0,
    })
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

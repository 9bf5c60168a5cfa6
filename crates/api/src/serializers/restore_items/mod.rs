//! Parses and validates the JSON body of a restore request.

mod item;

use bytes::Bytes;
use kvstore_service::LongName;
use kvstore_types::{BatchError, RESTORED_NUMBER_MAX, RestoreBatch, RestoreItem, Revision};

use self::item::parse_item;
use super::json::{self, ROOT, required_field};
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
    let (batch, names) = match read_batch(text, &mut errors) {
        Some(parsed) if errors.count() == 0 => parsed,
        _ => return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    };

    match attachment {
        Some(attachment) => Ok((with_attachment(&batch, attachment)?, names)),
        None => Ok((batch, names)),
    }
}

fn read_batch(text: &str, errors: &mut ValidationErrors) -> Option<(RestoreBatch, Vec<LongName>)> {
    let [expected, items] = json::fields(text, ROOT, &["if_applied_revision", "items"], errors)?;
    let expected: Option<u64> =
        required_field(expected, ROOT, "if_applied_revision", "a revision", errors);
    if expected.is_some_and(|revision| revision > RESTORED_NUMBER_MAX) {
        errors.push(
            "/if_applied_revision",
            format!("must be an integer from 0 to {RESTORED_NUMBER_MAX}"),
        );
        return None;
    }

    let raw_items = json::batch_items(items, errors)?;
    let errors_before = errors.count();
    let mut items = Vec::new();
    let mut names = Vec::new();
    for (index, raw) in raw_items.into_iter().enumerate() {
        if let Some((item, name)) = parse_item(raw, &format!("/items/{index}"), errors) {
            items.push(item);
            names.extend(name);
        }
    }
    if errors.count() > errors_before {
        return None;
    }

    match RestoreBatch::new(Revision(expected?), items) {
        Ok(batch) => Some((batch, names)),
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

/// Returns a batch in which the attachment is the value of the only item of `batch`.
fn with_attachment(batch: &RestoreBatch, attachment: Bytes) -> Result<RestoreBatch, ApiProblem> {
    let [item] = batch.items() else { return Err(not_one_empty_item()) };

    let value = attach_value(&item.value, attachment)?;
    let item =
        RestoreItem::new(item.key.clone(), item.header, value).map_err(|_| not_one_empty_item())?;
    RestoreBatch::new(batch.expected(), vec![item]).map_err(|_| not_one_empty_item())
}

//! Parses and validates the JSON body of a batch request.
//!
//! The body is parsed in a single pass if every item has the common form, and otherwise again field
//! by field. The valid items are then checked for duplicate keys even if other items were invalid,
//! so that one response lists both kinds of error.

mod checked_items;
mod common_form;
mod draft_item;
mod if_match;
mod validation;

use bytes::Bytes;
use kvstore_service::LongName;
use kvstore_types::{BatchError, IdempotencyKey, Item, Key, Mutation, WriteBatch};

use self::{checked_items::CheckedItems, common_form::BatchInput, draft_item::DraftItem};
use super::json::{self, ROOT};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::attachment::{attach_value, not_one_empty_item},
};

/// Parses the body of a batch request. `value_bytes_max` limits the size of patched values. Also
/// returns the original Redis names of the keys that are stored under a shortened name.
///
/// # Errors
/// Returns 400 with a list of the validation errors.
pub(crate) fn parse_batch(
    body: &[u8],
    attachment: Option<Bytes>,
    idempotency_key: Option<IdempotencyKey>,
    value_bytes_max: usize,
) -> Result<(WriteBatch, Vec<LongName>), ApiProblem> {
    let text = json::text(body)?;
    let CheckedItems { valid: mut items, positions, names, mut errors, .. } = parse_items(text)?;
    if items.is_empty() && errors.count() > 0 {
        return Err(ApiProblem::with_errors(ProblemKind::BadBody, errors));
    }

    limit_patched_values(&mut items, value_bytes_max);
    if let Some(attachment) = attachment {
        attach_to_only_item(&mut items, attachment)?;
    }

    // Keep the keys so that duplicates can be named in error messages.
    let keys: Vec<Key> = items.iter().map(|item| item.key.clone()).collect();
    match WriteBatch::new(items, idempotency_key) {
        Ok(batch) => {
            if errors.count() == 0 {
                return Ok((batch, names));
            }
        }
        Err(BatchError::DuplicateKeys(duplicates)) => {
            record_duplicates(&duplicates, &keys, &positions, &mut errors);
        }
        Err(error) => errors.push("/items", error.to_string()),
    }

    Err(ApiProblem::with_errors(ProblemKind::BadBody, errors))
}

/// Parses and validates each item. Only a syntax error fails, and all other errors are collected.
fn parse_items(text: &str) -> Result<CheckedItems, ApiProblem> {
    match serde_json::from_str::<BatchInput>(text) {
        Ok(batch) => Ok(batch.items),
        Err(error) if json::is_syntax_error(&error) => Err(json::syntax_problem(&error)),
        Err(_) => {
            // Deserialization stopped at the first unexpected field or type, so the rest of the
            // text may still contain a syntax error.
            json::check_syntax(text)?;
            Ok(parse_batch_by_field(text))
        }
    }
}

/// Parses the batch a second time, field by field, after deserialization has failed. This accepts
/// the items that do not have the common form, and reports every structural error.
fn parse_batch_by_field(text: &str) -> CheckedItems {
    let mut checked = CheckedItems::default();
    let Some([items]) = json::fields(text, ROOT, &["items"], &mut checked.errors) else {
        return checked;
    };
    let Some(items) = json::batch_items(items, &mut checked.errors) else { return checked };

    // Read all items before validating any, so that the structural errors are listed first.
    let mut drafts = Vec::with_capacity(items.len());
    for (index, raw) in items.into_iter().enumerate() {
        drafts.push(DraftItem::read(raw, &format!("/items/{index}"), &mut checked.errors));
    }

    for draft in drafts {
        match draft {
            Some(draft) => checked.add(draft),
            None => checked.skip(),
        }
    }
    checked
}

fn limit_patched_values(items: &mut [Item], value_bytes_max: usize) {
    for item in items {
        if let Mutation::Patch(patch) = &mut item.mutation {
            patch.value_bytes_max = value_bytes_max;
        }
    }
}

/// Uses the attachment as the value of the batch's only item, which must be a put.
fn attach_to_only_item(items: &mut [Item], attachment: Bytes) -> Result<(), ApiProblem> {
    let [Item { mutation: Mutation::Put { value, .. }, .. }] = items else {
        return Err(not_one_empty_item());
    };

    *value = attach_value(value, attachment)?;
    Ok(())
}

/// Records an error for each pair of a duplicate and the first occurrence of its key. The pairs are
/// indexes of valid items, and `keys` and `positions` have one element for each valid item.
fn record_duplicates(
    duplicates: &[(usize, usize)],
    keys: &[Key],
    positions: &[usize],
    errors: &mut ValidationErrors,
) {
    for &(duplicate, first) in duplicates {
        let key = keys.get(duplicate).map(ToString::to_string).unwrap_or_default();
        let position = positions.get(duplicate).unwrap_or(&duplicate);
        let first_position = positions.get(first).unwrap_or(&first);

        let detail =
            format!("the key \"{key}\" is a duplicate of the key at /items/{first_position}");
        errors.push(format!("/items/{position}/key"), detail);
    }
}

//! Names the affected keys in the server's errors, which identify batch items only by their
//! position.

use kvstore_client::{ClientError, ValidationError};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Adds the key of the affected item to each validation error.
pub(super) fn with_keys(mut error: ClientError, items: &[&RawValue]) -> ClientError {
    let (ClientError::ConditionFailed { problem, .. } | ClientError::Refused { problem }) =
        &mut error
    else {
        return error;
    };

    for item_error in &mut problem.errors {
        if let Some(pointer) = &item_error.pointer
            && let Some(key) = key_at(pointer, items)
        {
            item_error.detail = format!("{key:?}: {}", item_error.detail);
        }
    }

    // With a single error, the summary describes that error, so the summary needs the key too.
    if let [ValidationError { pointer: Some(pointer), detail }] = &problem.errors[..] {
        problem.detail = format!("{pointer}: {detail}");
    }
    error
}

/// Returns the key of the item that a JSON pointer such as `/items/3/value` refers to.
fn key_at(pointer: &str, items: &[&RawValue]) -> Option<String> {
    #[derive(Deserialize)]
    struct BatchItemKey {
        key: String,
    }

    let index_text = pointer.strip_prefix("/items/")?.split('/').next()?;
    let index: usize = index_text.parse().ok()?;
    let item: BatchItemKey = serde_json::from_str(items.get(index)?.get()).ok()?;
    Some(item.key)
}

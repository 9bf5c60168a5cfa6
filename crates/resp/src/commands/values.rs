//! Redis's types of stored values: a JSON object is a hash, and all else a string.

use kvstore_service::TransactionValue;
use kvstore_types::{Key, Projection};

use crate::{
    command::Context,
    error::{CommandError, WRONG_TYPE},
    hash::is_hash,
};

pub(super) fn type_name(content: &TransactionValue) -> &'static str {
    if is_hash(content) { "hash" } else { "string" }
}

/// A string that a command is to edit.
pub(super) fn read_string(
    context: &mut Context<'_>,
    key: &Key,
) -> Result<Option<TransactionValue>, CommandError> {
    match context.view.get(key, Projection::Full)? {
        Some(content) if is_hash(&content) => Err(WRONG_TYPE),
        content => Ok(content),
    }
}

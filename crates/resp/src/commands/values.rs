//! Maps stored values to Redis types. A JSON object is a hash, and everything else is a string.

use kvstore_service::TransactionValue;
use kvstore_types::{Key, Projection};

use crate::{
    command::CommandContext,
    error::{CommandError, WRONG_TYPE},
    hash::is_hash,
};

pub(super) fn type_name(content: &TransactionValue) -> &'static str {
    if is_hash(content) { "hash" } else { "string" }
}

/// Reads a string that a command is about to edit. Fails with `WRONGTYPE` if the value is a hash.
pub(super) fn read_string(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<TransactionValue>, CommandError> {
    match context.view.get(key, Projection::Full)? {
        Some(content) if is_hash(&content) => Err(WRONG_TYPE),
        content => Ok(content),
    }
}

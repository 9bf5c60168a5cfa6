//! Redis's types of stored values: a JSON object is a hash, and all else a string.

use kvstore_service::Content;
use kvstore_types::{Key, Projection};

use crate::{
    command::Context,
    error::{Failure, WRONG_TYPE},
    hash::is_hash,
};

pub(super) fn type_name(content: &Content) -> &'static str {
    if is_hash(content) { "hash" } else { "string" }
}

/// A string that a command is to edit.
pub(super) fn string(context: &mut Context<'_>, key: &Key) -> Result<Option<Content>, Failure> {
    match context.view.get(key, Projection::Full)? {
        Some(content) if is_hash(&content) => Err(WRONG_TYPE),
        content => Ok(content),
    }
}

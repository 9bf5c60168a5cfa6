//! Maps stored values to Redis types. The media type names the kind of a collection, a JSON object
//! is a hash, and everything else is a string.

use kvstore_service::{Collection, TransactionValue};
use kvstore_types::{CollectionKind, Key, Projection};

use crate::{
    data::hash::is_hash,
    error::{CommandError, WRONG_TYPE},
    handler::command::CommandContext,
};

pub(super) fn type_name(content: &TransactionValue) -> &'static str {
    match CollectionKind::of(content.media_type.as_ref()) {
        Some(kind) => kind.name(),
        None if is_hash(content) => "hash",
        None => "string",
    }
}

/// Reads a string that a command is about to edit. Fails with `WRONGTYPE` for any other type.
pub(super) fn read_string(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<TransactionValue>, CommandError> {
    match context.view.get(key, Projection::Full)? {
        Some(content) if type_name(&content) != "string" => Err(WRONG_TYPE),
        content => Ok(content),
    }
}

/// Reads a string, or the JSON text of a hash. Fails with `WRONGTYPE` for any other type, and for a
/// hash whose text would exceed `max_value_bytes`.
pub(super) fn read_text(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<TransactionValue>, CommandError> {
    let Some(content) = context.view.get(key, Projection::Full)? else { return Ok(None) };

    match CollectionKind::of(content.media_type.as_ref()) {
        None => Ok(Some(content)),
        Some(kind @ CollectionKind::Hash) => {
            let hash = Collection::open(context.view, key.clone(), kind)?;
            let bytes = hash.document(context.view)?.ok_or(WRONG_TYPE)?;
            Ok(Some(TransactionValue { bytes, ..content }))
        }
        Some(_) => Err(WRONG_TYPE),
    }
}

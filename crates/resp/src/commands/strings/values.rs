//! Reads stored values as strings, and helps the commands that edit their bytes.

use kvstore_structures::{Collection, TransactionValue};
use kvstore_types::{CollectionKind, Key, Projection};

use crate::{
    commands::value_types::type_name,
    error::{CommandError, WRONG_TYPE},
    handler::command::CommandContext,
};

/// Reads a string. Fails with `WRONGTYPE` for any other type, even for a hash.
pub(crate) fn read_string(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<TransactionValue>, CommandError> {
    match context.view.get_live(key, Projection::Full)? {
        Some(content) if type_name(&content) != "string" => Err(WRONG_TYPE),
        content => Ok(content),
    }
}

/// Copies a string and pads it with zeros to `length` bytes.
pub(crate) fn padded_copy(bytes: &[u8], length: usize) -> Vec<u8> {
    let mut copy = Vec::with_capacity(length);
    copy.extend_from_slice(bytes);
    copy.resize(length, 0);
    copy
}

/// Returns the value that replaces `previous` after a command has edited its bytes.
pub(crate) fn edited_string(previous: &TransactionValue, bytes: Vec<u8>) -> TransactionValue {
    // The edited value may no longer be valid JSON, and it must not be treated as a hash.
    let media_type = if previous.is_json() { None } else { previous.media_type.clone() };
    TransactionValue { bytes: bytes.into(), media_type, ttl: previous.ttl }
}

/// Reads a string, or the JSON text of a hash, for `GET`. Fails with `WRONGTYPE` for any other type,
/// for a hash with field TTLs, and for a hash whose text would exceed `max_value_bytes`.
pub(super) fn read_text(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<TransactionValue>, CommandError> {
    let Some(content) = context.view.get_live(key, Projection::Full)? else { return Ok(None) };

    match CollectionKind::of(content.media_type.as_ref()) {
        None => Ok(Some(content)),
        Some(kind @ CollectionKind::Hash) => {
            let hash = Collection::open(context.view, key.clone(), kind)?;
            if hash.uses_field_ttls() {
                return Err(WRONG_TYPE);
            }

            let bytes = hash.document(context.view)?.ok_or(WRONG_TYPE)?;
            Ok(Some(TransactionValue { bytes, ..content }))
        }
        Some(_) => Err(WRONG_TYPE),
    }
}

/// Converts an index, which counts from the end if it is negative, to a position in a string. An
/// index before the start means position 0, but the result can be beyond the end.
pub(crate) fn position_of_index(index: i64, length: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { length.saturating_sub(distance) } else { distance }
}

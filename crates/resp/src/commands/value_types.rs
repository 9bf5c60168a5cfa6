//! Maps stored values to Redis types. The media type names the kind of a collection, a JSON object
//! is a hash, and everything else is a string.

use kvstore_structures::TransactionValue;
use kvstore_types::{CollectionKind, Key, Projection};

use crate::{error::CommandError, handler::command::CommandContext};

pub(super) fn type_name(content: &TransactionValue) -> &'static str {
    match CollectionKind::of(content.media_type.as_ref()) {
        Some(kind) => kind.name(),
        None if content.is_document() => "hash",
        None => "string",
    }
}

/// Returns the type of a key, or `None` if it is missing. Only a JSON value has to be read for that.
pub(super) fn read_type(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<&'static str>, CommandError> {
    let Some(header) = context.view.get_live(key, Projection::Header)? else { return Ok(None) };
    if header.is_json() && context.view.holds_document(key)? {
        return Ok(Some("hash"));
    }
    Ok(Some(type_name(&header)))
}

//! Maps stored values to Redis types. The media type names the kind of a collection, a JSON object
//! is a hash, and everything else is a string.

use kvstore_service::TransactionValue;
use kvstore_types::{CollectionKind, Key, Projection};

use crate::{
    data::hash::document::{is_hash, is_json},
    error::CommandError,
    handler::command::CommandContext,
};

pub(super) fn type_name(content: &TransactionValue) -> &'static str {
    match CollectionKind::of(content.media_type.as_ref()) {
        Some(kind) => kind.name(),
        None if is_hash(content) => "hash",
        None => "string",
    }
}

/// Returns the type of a key, or `None` if it is missing. Only a JSON value has to be read for that.
pub(super) fn read_type(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<Option<&'static str>, CommandError> {
    let mut content = context.view.get_live(key, Projection::Header)?;
    if content.as_ref().is_some_and(is_json) {
        content = context.view.get(key, Projection::Full)?;
    }
    Ok(content.as_ref().map(type_name))
}

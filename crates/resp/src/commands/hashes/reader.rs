//! Reads a hash, whichever way it is stored. A small hash without field TTLs is a JSON object,
//! which the code calls a *document*. Any other hash is a collection.

use std::borrow::Cow;

use kvstore_service::Collection;
use kvstore_types::{CollectionKind, Key, Projection, limits::INLINE_VALUE_BYTES_MAX};

use crate::{
    data::hash::{document::RedisHash, element::HashElement},
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    protocol::reply::Reply,
};

/// Reads a hash with the function for its form.
pub(crate) fn read<T>(
    context: &mut CommandContext<'_>,
    name: &[u8],
    document: impl FnOnce(&RedisHash, &mut HashReplyBuilder<'_, '_>) -> Result<T, CommandError>,
    collection: impl FnOnce(&mut CommandContext<'_>, &Collection) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let key = context.key(name)?;
    if is_collection(context, &key)? {
        let hash = Collection::open(context.view, key, CollectionKind::Hash)?;
        return collection(context, &hash);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    let can_slice = cached.stored_bytes > INLINE_VALUE_BYTES_MAX;
    let result = document(&cached.hash, &mut HashReplyBuilder { context, can_slice });
    context.state.hashes.put_back(key, cached);
    result
}

pub(super) fn is_collection(
    context: &mut CommandContext<'_>,
    key: &Key,
) -> Result<bool, CommandError> {
    let content = context.view.get(key, Projection::Full)?;
    let kind = content.and_then(|content| CollectionKind::of(content.media_type.as_ref()));
    Ok(kind == Some(CollectionKind::Hash))
}

/// Builds the replies of a command that reads a hash, and charges their memory to the reply budget.
pub(super) struct HashReplyBuilder<'a, 'b> {
    pub(crate) context: &'a mut CommandContext<'b>,
    /// Whether replies may be slices of the stored value. A large value keeps its memory
    /// reservation for as long as a slice of it exists. A small value has no reservation, so its
    /// elements are copied.
    can_slice: bool,
}

impl HashReplyBuilder<'_, '_> {
    pub(crate) fn reply(&mut self, element: Option<HashElement<'_>>) -> CommandResult {
        let context = &mut *self.context;
        context.check_deadline()?;
        let Some(element) = element else {
            return context.charge(size_of::<Reply>()).map(|()| Reply::Null);
        };

        let bytes = element.bytes();
        if self.can_slice
            && let Cow::Borrowed(bytes) = bytes
        {
            context.charge(size_of::<Reply>())?;
            return Ok(Reply::Bulk(element.buffer().slice_ref(bytes)));
        }

        context.charge(size_of::<Reply>() + bytes.len())?;
        Ok(Reply::bulk(bytes.into_owned()))
    }

    pub(crate) fn replies<'e>(
        &mut self,
        elements: impl Iterator<Item = HashElement<'e>>,
    ) -> Result<Vec<Reply>, CommandError> {
        elements.map(|element| self.reply(Some(element))).collect()
    }
}

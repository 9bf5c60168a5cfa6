//! Reads a hash, whether it is a document or a collection.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_service::{Collection, FieldExpiry, MemberUse};
use kvstore_types::{CollectionKind, limits::INLINE_VALUE_BYTES_MAX};

use crate::{
    data::hash::{cache::is_collection, document::HashDocument, element::HashElement},
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    protocol::reply::Reply,
};

/// Reads a hash with the closure for its form. The first closure also gets a builder, which turns
/// the names and values of a document into replies.
pub(super) fn read<T>(
    context: &mut CommandContext<'_>,
    name: &[u8],
    document: impl FnOnce(&HashDocument, &mut HashReplyBuilder<'_, '_>) -> Result<T, CommandError>,
    collection: impl FnOnce(&mut CommandContext<'_>, &Collection) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let key = context.key(name)?;
    if is_collection(context.view, &key)? {
        let hash = Collection::open(context.view, key, CollectionKind::Hash)?;
        return collection(context, &hash);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    let can_slice = cached.stored_bytes() > INLINE_VALUE_BYTES_MAX;
    let result = document(cached.document(), &mut HashReplyBuilder { context, can_slice });
    context.state.hashes.put_back(key, cached);
    result
}

/// Returns the expiry of the field that each item starts with. An item is either a field with its
/// value or a field alone, which `as_chunks::<1>` wraps in an array.
pub(super) fn expiries<const N: usize>(
    context: &mut CommandContext<'_>,
    name: &[u8],
    items: &[[Bytes; N]],
) -> Result<Vec<FieldExpiry>, CommandError> {
    let fields: Vec<&Bytes> = items.iter().filter_map(|item| item.first()).collect();
    read(
        context,
        name,
        |hash, _| Ok(fields.iter().map(|field| hash.expiry(field)).collect()),
        |context, hash| {
            let expiries = fields.iter().enumerate().map(|(index, field)| {
                context.check_deadline()?;
                hash.prefetch(context.view, (&fields, index), |field| (field, MemberUse::Lookup))?;
                Ok(hash.field_expiry(context.view, field)?)
            });
            expiries.collect()
        },
    )
}

/// Builds the replies of a command that reads a hash, and charges their memory to the reply budget.
pub(super) struct HashReplyBuilder<'a, 'b> {
    pub(super) context: &'a mut CommandContext<'b>,
    /// Whether replies may be slices of the stored value. A large value keeps its memory
    /// reservation for as long as a slice of it exists. A small value has no reservation, so its
    /// elements are copied.
    can_slice: bool,
}

impl HashReplyBuilder<'_, '_> {
    pub(super) fn reply(&mut self, element: Option<HashElement<'_>>) -> CommandResult {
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

    pub(super) fn replies<'e>(
        &mut self,
        elements: impl Iterator<Item = HashElement<'e>>,
    ) -> Result<Vec<Reply>, CommandError> {
        elements.map(|element| self.reply(Some(element))).collect()
    }
}

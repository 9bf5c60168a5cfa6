//! Gives the hash commands access to both forms of a hash. A small hash without field TTLs is a
//! JSON object, and any other hash is a collection.
//!
//! The code calls a JSON object a *document*. Parsed documents are kept in `context.state.hashes`,
//! and may hold changes of earlier commands that have not been written yet. `open` takes a document
//! out of that cache, and `put_back` returns it.
//!
//! A command that writes chooses one of three functions:
//!
//! - `update` edits the hash in the form that it has.
//! - `store` first converts a document to a collection if a new value is large.
//! - `update_with_ttls` first converts a document to a collection if a field will get a TTL.
//!
//! On a JSON object, a command either fails before it changes anything or succeeds, so only
//! collections need a savepoint (`atomically`) that undoes a failed command.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_service::{Collection, FieldExpiry, FieldTtl, MemberUse, Permission, TransactionView};
use kvstore_types::{CollectionKind, Key, Projection, limits::INLINE_VALUE_BYTES_MAX};

use crate::{
    data::{
        hash::{HashElement, RedisHash},
        hash_cache::{HashGrowth, is_large},
    },
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    protocol::reply::Reply,
};

/// A command that sets a TTL in a JSON object should have called [`update_with_ttls`].
const NOT_CONVERTED: CommandError =
    CommandError::text("ERR internal error: the hash was not prepared for field TTLs");

/// The maximum length in bytes of the number that `HINCRBY` or `HINCRBYFLOAT` can store.
const NUMBER_BYTES_MAX: usize = 330;
/// A byte needs up to six bytes in JSON.
const ESCAPED_BYTES_MAX: usize = 6;
/// Each string in JSON needs quotes and a separator.
const STRING_OVERHEAD_BYTES: usize = 3;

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

/// A hash that a command modifies, in either of its forms.
pub(super) enum HashEditor<'a> {
    Document(&'a mut RedisHash),
    Collection(&'a mut Collection, &'a mut TransactionView),
}

impl HashEditor<'_> {
    /// Call this before editing the item at `index`, which starts with a field.
    pub(super) fn prefetch<const N: usize>(
        &mut self,
        items: &[[Bytes; N]],
        index: usize,
    ) -> Result<(), CommandError> {
        if let Self::Collection(hash, view) = self {
            hash.prefetch(view, (items, index), |item| {
                (item.first().map_or(&[], |field| field), MemberUse::Edit)
            })?;
        }
        Ok(())
    }

    pub(super) fn get(&mut self, field: &[u8]) -> Result<Option<Cow<'_, [u8]>>, CommandError> {
        Ok(match self {
            Self::Document(hash) => hash.get(field).map(HashElement::bytes),
            Self::Collection(hash, view) => {
                hash.field(view, field)?.map(|value| Cow::Owned(value.into()))
            }
        })
    }

    pub(super) fn expiry(&mut self, field: &[u8]) -> Result<FieldExpiry, CommandError> {
        match self {
            Self::Document(hash) => Ok(document_expiry(hash, field)),
            Self::Collection(hash, view) => Ok(hash.field_expiry(view, field)?),
        }
    }

    /// Sets a field and returns whether it is new.
    pub(super) fn set(
        &mut self,
        field: &[u8],
        value: &[u8],
        ttl: FieldTtl,
    ) -> Result<bool, CommandError> {
        match self {
            Self::Document(_) if matches!(ttl, FieldTtl::Until(_)) => Err(NOT_CONVERTED),
            Self::Document(hash) => Ok(hash.set(field, value)),
            Self::Collection(hash, view) => Ok(hash.set_field(view, field, value, ttl)?),
        }
    }

    /// Stores the result of an increment, which keeps the field's TTL.
    pub(super) fn set_number(&mut self, field: &[u8], number: &str) -> Result<(), CommandError> {
        let Self::Document(hash) = self else {
            return self.set(field, number.as_bytes(), FieldTtl::Keep).map(drop);
        };
        hash.set_number(field, number);
        Ok(())
    }

    /// Changes the TTL of a field, if the field exists.
    pub(super) fn set_ttl(&mut self, field: &[u8], ttl: FieldTtl) -> Result<(), CommandError> {
        match (self, ttl) {
            (Self::Document(hash), FieldTtl::Until(_)) if hash.get(field).is_some() => {
                Err(NOT_CONVERTED)
            }
            (Self::Document(_), _) => Ok(()),
            (Self::Collection(hash, view), _) => Ok(hash.set_field_ttl(view, field, ttl)?),
        }
    }

    /// Removes a field and returns whether it existed.
    pub(super) fn remove(&mut self, field: &[u8]) -> Result<bool, CommandError> {
        match self {
            Self::Document(hash) => Ok(hash.remove(field)),
            Self::Collection(hash, view) => Ok(hash.remove_field(view, field)?),
        }
    }
}

pub(super) fn document_expiry(hash: &RedisHash, field: &[u8]) -> FieldExpiry {
    if hash.get(field).is_some() { FieldExpiry::Never } else { FieldExpiry::NoField }
}

fn is_collection(context: &mut CommandContext<'_>, key: &Key) -> Result<bool, CommandError> {
    let content = context.view.get(key, Projection::Full)?;
    let kind = content.and_then(|content| CollectionKind::of(content.media_type.as_ref()));
    Ok(kind == Some(CollectionKind::Hash))
}

/// Reads a hash with the function for its form.
pub(super) fn read<T>(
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

/// Modifies a hash. `added` contains the field names and values that the command may store, which
/// bound the growth of a JSON object. It is empty for a command that only removes data.
pub(super) fn update(
    context: &mut CommandContext<'_>,
    name: &[u8],
    added: &[Bytes],
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let key = context.key(name)?;
    context.view.caller().check_key(Permission::Write, &key)?;

    if is_collection(context, &key)? {
        return update_collection(context, key, command);
    }

    let node = context.node;
    let added_bytes =
        added.iter().map(|bytes| bytes.len() * ESCAPED_BYTES_MAX + STRING_OVERHEAD_BYTES);
    let growth = HashGrowth {
        added_bytes_max: added_bytes.sum::<usize>() + NUMBER_BYTES_MAX,
        value_bytes_max: node.service.limits().value_bytes_max,
    };

    context.state.hashes.update(context.view, &node.reply_budget, key, growth, |hash| {
        command(&mut HashEditor::Document(hash))
    })
}

/// Like [`update`], for a command that is sure to store `added`. A value that makes the hash large
/// goes directly into a page, without being encoded as JSON.
pub(super) fn store(
    context: &mut CommandContext<'_>,
    name: &[u8],
    added: &[Bytes],
    command: impl Fn(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let longest = added.iter().map(Bytes::len).max().unwrap_or(0);
    if is_large(context.view, longest)
        && let Some(reply) = make_paged_and_update(context, name, &command)?
    {
        return Ok(reply);
    }

    update(context, name, added, command)
}

/// The fields to which a command would give a TTL if the hash is still a JSON object.
#[derive(Clone, Copy)]
pub(super) enum NewTtls<'a> {
    /// Those of these fields that exist.
    IfPresent(&'a [Bytes]),
    /// The command sets at least one field with a TTL.
    Certain,
}

impl NewTtls<'_> {
    /// Returns whether at least one field of `hash` will get a TTL.
    fn affect(self, hash: &RedisHash) -> bool {
        match self {
            Self::IfPresent(fields) => fields.iter().any(|field| hash.get(field).is_some()),
            Self::Certain => true,
        }
    }
}

/// Like [`update`], for a command that may give fields a TTL. A JSON object becomes a collection
/// only if one of its fields will get one.
pub(super) fn update_with_ttls(
    context: &mut CommandContext<'_>,
    name: &[u8],
    new_ttls: NewTtls<'_>,
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let key = context.key(name)?;
    context.view.caller().check_key(Permission::Write, &key)?;

    if is_collection(context, &key)? {
        return update_collection(context, key, command);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    if !new_ttls.affect(&cached.hash) {
        context.state.hashes.put_back(key, cached);
        return update(context, name, &[], command);
    }

    let result = cached.write_with_field_ttls(context.view, &key, |hash, view| {
        command(&mut HashEditor::Collection(hash, view))
    });
    if result.is_err() {
        // The cached hash may hold the unwritten changes of earlier commands.
        context.state.hashes.put_back(key, cached);
    }
    result
}

fn update_collection(
    context: &mut CommandContext<'_>,
    key: Key,
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    context.view.atomically(|view| {
        let mut hash = Collection::open_for_write(view, key, CollectionKind::Hash)?;
        let reply = command(&mut HashEditor::Collection(&mut hash, view))?;
        hash.save(view)?;
        Ok(reply)
    })
}

/// Converts a JSON object to a paged hash and runs the command there. Returns `None` without any
/// effect if the hash is already a collection or cannot be converted.
fn make_paged_and_update(
    context: &mut CommandContext<'_>,
    name: &[u8],
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> Result<Option<Reply>, CommandError> {
    let key = context.key(name)?;
    context.view.caller().check_key(Permission::Write, &key)?;

    // Write the cached edits of earlier commands to the view before checking the hash's form.
    context.state.hashes.evict(context.view, &key)?;
    if is_collection(context, &key)? {
        return Ok(None);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    cached.write_paged(context.view, &key, |paged, view| {
        command(&mut HashEditor::Collection(paged, view))
    })
}

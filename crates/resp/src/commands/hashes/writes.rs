//! Changes the fields of a hash. A handler passes its change as a closure to one of three
//! functions, which give the closure a [`HashEditor`] and then save the result:
//!
//! - [`edit_hash`] edits the hash in the form that it has.
//! - [`edit_with_values`] first converts a document to a collection if a new value is large.
//! - [`edit_with_ttls`] first converts a document to a collection if a field will get a TTL.
//!
//! A document comes from the cache in `context.state.hashes`, and may hold unwritten changes of
//! earlier commands. If it is too small for that cache, each command parses and writes it. The
//! handlers in `field_ttls/` use the same functions.

use std::borrow::Cow;

use bytes::Bytes;
use kvstore_service::{Collection, FieldExpiry, FieldTtl, MemberUse, Permission, TransactionView};
use kvstore_types::{CollectionKind, Key};

use crate::{
    data::hash::{
        cache::{HashGrowth, is_collection, is_large},
        document::HashDocument,
        element::HashElement,
    },
    error::{CommandError, NOT_FINITE, NOT_FLOAT, OVERFLOW},
    handler::{
        arguments::{pairs, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::{
        numbers::{Float, integer},
        reply::Reply,
    },
};

/// The `added` argument of [`edit_hash`] for a command that cannot make the hash larger.
pub(super) const NOTHING_ADDED: &[Bytes] = &[];

/// The maximum length in bytes of the number that `HINCRBY` or `HINCRBYFLOAT` can store.
const NUMBER_BYTES_MAX: usize = 330;
/// A byte needs up to six bytes in JSON.
const ESCAPED_BYTES_MAX: usize = 6;
/// Each string in JSON needs quotes and a separator.
const STRING_OVERHEAD_BYTES: usize = 3;

/// A command that sets a TTL in a document should have called `edit_with_ttls`.
const NOT_CONVERTED: CommandError =
    CommandError::text("ERR internal error: the hash was not prepared for field TTLs");

pub(crate) fn hset(
    context: &mut CommandContext<'_>,
    command: &str,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], added) = split(arguments)?;
    let fields = pairs(command, added)?;

    edit_with_values(context, name, added, |hash| set_fields(hash, fields, FieldTtl::Persist))
}

pub(crate) fn hsetnx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, value], _) = split(arguments)?;
    edit_hash(context, name, arguments, |hash| {
        if hash.get(field)?.is_some() {
            return Ok(false.into());
        }
        Ok(hash.set(field, value, FieldTtl::Persist)?.into())
    })
}

pub(crate) fn hdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], fields) = split(arguments)?;
    // `count_where` takes each item as an array, which here holds only the field.
    let (fields, _) = fields.as_chunks::<1>();
    edit_hash(context, name, NOTHING_ADDED, |hash| {
        count_where(hash, fields, |hash, [field]| hash.remove(field))
    })
}

pub(crate) fn hincrby(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = parse_integer(delta)?;

    edit_hash(context, name, arguments, |hash| {
        let number = match hash.get(field)? {
            Some(value) => {
                integer(&value).ok_or(CommandError::text("ERR hash value is not an integer"))?
            }
            None => 0,
        };
        let sum = number.checked_add(delta).ok_or(OVERFLOW)?;

        hash.set_number(field, &sum.to_string())?;
        Ok(Reply::Integer(sum))
    })
}

pub(crate) fn hincrbyfloat(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, field, delta], _) = split(arguments)?;
    let delta = Float::parse(delta).ok_or(NOT_FLOAT)?;
    if !delta.is_finite() {
        return Err(CommandError::text("ERR value is NaN or Infinity"));
    }

    edit_hash(context, name, arguments, |hash| {
        let number = match hash.get(field)? {
            Some(value) => {
                Float::parse(&value).ok_or(CommandError::text("ERR hash value is not a float"))?
            }
            None => Float::ZERO,
        };
        let sum = number.plus(delta).ok_or(NOT_FINITE)?;

        hash.set_number(field, &sum)?;
        Ok(Reply::bulk(sum))
    })
}

/// Modifies a hash. `added` contains the field names and values that the command may store, which
/// bound the growth of a document. All arguments of the command are a safe upper bound.
pub(super) fn edit_hash(
    context: &mut CommandContext<'_>,
    name: &[u8],
    added: &[Bytes],
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let key = writable_key(context, name)?;
    if is_collection(context.view, &key)? {
        return edit_collection(context, key, command);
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

/// Like [`edit_hash`], for a command that is sure to store `added`. A value that makes the hash
/// large goes directly into a page, without being encoded as JSON.
pub(super) fn edit_with_values(
    context: &mut CommandContext<'_>,
    name: &[u8],
    added: &[Bytes],
    command: impl Fn(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let longest = added.iter().map(Bytes::len).max().unwrap_or(0);
    if is_large(context.view, longest)
        && let Some(reply) = make_paged_and_edit(context, name, &command)?
    {
        return Ok(reply);
    }

    edit_hash(context, name, added, command)
}

/// The fields to which a command would give a TTL if the hash is still a document.
#[derive(Clone, Copy)]
pub(super) enum NewTtls<'a> {
    /// Those of these fields that exist.
    IfPresent(&'a [Bytes]),
    /// The command sets at least one field with a TTL.
    Certain,
}

impl NewTtls<'_> {
    /// Returns whether at least one field of `hash` will get a TTL.
    fn affect(self, hash: &HashDocument) -> bool {
        match self {
            Self::IfPresent(fields) => fields.iter().any(|field| hash.get(field).is_some()),
            Self::Certain => true,
        }
    }
}

/// Like [`edit_hash`], for a command that may give fields a TTL. A document becomes a collection
/// only if one of its fields will get one.
pub(super) fn edit_with_ttls(
    context: &mut CommandContext<'_>,
    name: &[u8],
    new_ttls: NewTtls<'_>,
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> CommandResult {
    let key = writable_key(context, name)?;
    if is_collection(context.view, &key)? {
        return edit_collection(context, key, command);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    if !new_ttls.affect(cached.document()) {
        context.state.hashes.put_back(key, cached);
        return edit_hash(context, name, NOTHING_ADDED, command);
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

/// Returns the key of a hash, after checking that the caller may write it.
pub(super) fn writable_key(context: &CommandContext<'_>, name: &[u8]) -> Result<Key, CommandError> {
    let key = context.key(name)?;
    context.view.caller().check_key(Permission::Write, &key)?;
    Ok(key)
}

/// Undoes the changes of a command that fails. A document needs no such savepoint, because a
/// command on it fails only before it has changed anything.
fn edit_collection(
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

/// Converts a document to a paged hash and runs the command there. Returns `None` without any
/// effect if the hash is already a collection or cannot be converted.
fn make_paged_and_edit(
    context: &mut CommandContext<'_>,
    name: &[u8],
    command: impl FnOnce(&mut HashEditor<'_>) -> CommandResult,
) -> Result<Option<Reply>, CommandError> {
    let key = writable_key(context, name)?;

    // Write the cached edits of earlier commands to the view before checking the hash's form.
    context.state.hashes.evict(context.view, &key)?;
    if is_collection(context.view, &key)? {
        return Ok(None);
    }

    let cached = context.state.hashes.open(context.view, &context.node.reply_budget, &key)?;
    cached.write_paged(context.view, &key, |paged, view| {
        command(&mut HashEditor::Collection(paged, view))
    })
}

/// Edits the fields of a hash in either of its forms.
pub(super) enum HashEditor<'a> {
    Document(&'a mut HashDocument),
    Collection(&'a mut Collection, &'a mut TransactionView),
}

impl HashEditor<'_> {
    /// Reads ahead for the next fields of a large hash. Call this before editing the item at
    /// `index`. The first string of each item is the name of a field.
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
            Self::Document(hash) => Ok(hash.expiry(field)),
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

/// Sets fields to values, and counts the new fields.
pub(super) fn set_fields(
    hash: &mut HashEditor<'_>,
    pairs: &[[Bytes; 2]],
    ttl: FieldTtl,
) -> CommandResult {
    count_where(hash, pairs, |hash, [field, value]| hash.set(field, value, ttl))
}

/// Edits the field that each item starts with, and counts the edits that return `true`.
pub(super) fn count_where<const N: usize>(
    hash: &mut HashEditor<'_>,
    items: &[[Bytes; N]],
    edit: impl Fn(&mut HashEditor<'_>, &[Bytes; N]) -> Result<bool, CommandError>,
) -> CommandResult {
    let mut count = 0;
    for (index, item) in items.iter().enumerate() {
        hash.prefetch(items, index)?;
        let is_counted = edit(hash, item)?;
        if is_counted {
            count += 1;
        }
    }

    Ok(Reply::count(count))
}

/// Returns an array with the reply of `edit` for each field.
pub(super) fn edit_each(
    hash: &mut HashEditor<'_>,
    fields: &[Bytes],
    mut edit: impl FnMut(&mut HashEditor<'_>, &[u8]) -> CommandResult,
) -> CommandResult {
    let mut replies = Vec::with_capacity(fields.len());
    for (index, field) in fields.iter().enumerate() {
        hash.prefetch(fields.as_chunks::<1>().0, index)?;
        replies.push(edit(hash, field)?);
    }
    Ok(Reply::Array(replies))
}

//! Runs a command that modifies a hash. A small hash without field TTLs is a JSON object, and any
//! other hash is a collection. A command chooses one of three functions:
//!
//! - `update` edits the hash in the form that it has.
//! - `store` first converts a JSON object to a collection if a new value is large.
//! - `update_with_ttls` first converts a JSON object to a collection if a field will get a TTL.
//!
//! Parsed JSON objects are cached in `context.state.hashes`, and may hold unwritten changes of
//! earlier commands. `open` takes a hash out of that cache, and `put_back` returns it.

use bytes::Bytes;
use kvstore_service::{Collection, Permission};
use kvstore_types::{CollectionKind, Key};

use super::{editor::HashEditor, reader::is_collection};
use crate::{
    data::hash::{
        document::RedisHash,
        open::{HashGrowth, is_large},
    },
    error::CommandError,
    handler::command::{CommandContext, CommandResult},
    protocol::reply::Reply,
};

/// The `added` argument of [`update`] for a command that cannot make the hash larger.
pub(super) const NOTHING_ADDED: &[Bytes] = &[];

/// The maximum length in bytes of the number that `HINCRBY` or `HINCRBYFLOAT` can store.
const NUMBER_BYTES_MAX: usize = 330;
/// A byte needs up to six bytes in JSON.
const ESCAPED_BYTES_MAX: usize = 6;
/// Each string in JSON needs quotes and a separator.
const STRING_OVERHEAD_BYTES: usize = 3;

/// Modifies a hash. `added` contains the field names and values that the command may store, which
/// bound the growth of a JSON object.
pub(crate) fn update(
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
pub(crate) fn store(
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
        return update(context, name, NOTHING_ADDED, command);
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

/// Undoes the changes of a command that fails. A JSON object needs no such savepoint, because a
/// command on it fails only before it has changed anything.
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

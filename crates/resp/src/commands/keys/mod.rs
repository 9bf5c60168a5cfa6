//! The commands for keys of any type. This file has `DEL`, `EXISTS`, `TYPE`, `RENAME`, `COPY` and
//! `MOVE`.

pub(super) mod flush;
mod matching_names;
pub(super) mod object;
mod pages;
pub(super) mod random_key;
pub(super) mod scan;
pub(super) mod ttls;
mod type_filter;

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_structures::{Collection, TransactionView};
use kvstore_types::{Key, Projection};

use super::value_types::read_type;
use crate::{
    data::databases::DatabaseNumber,
    error::{CommandError, NO_KEY, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

const SAME_KEY: CommandError =
    CommandError::text("ERR source and destination objects are the same");

pub(super) fn del(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let mut deleted = 0;
    for name in names {
        let key = context.key(name)?;
        if context.view.contains(&key, Permission::Write)? {
            context.view.delete(&key)?;
            deleted += 1;
        } else {
            // The key may only look expired, and could reappear if the clock is corrected.
            context.view.delete_if_hidden(&key)?;
        }
    }

    Ok(Reply::Integer(deleted))
}

pub(super) fn exists(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let mut found = 0;
    for name in names {
        if context.view.contains(&context.key(name)?, Permission::Read)? {
            found += 1;
        }
    }
    Ok(Reply::Integer(found))
}

pub(super) fn type_of(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    Ok(Reply::status(read_type(context, &context.key(name)?)?.unwrap_or("none")))
}

/// Determines what happens if the destination key exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Replace,
    Keep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TransferOutcome {
    Transferred,
    NoSource,
    /// The destination is the source itself, or it exists and must be kept.
    DestinationKept,
}

/// Copies a value with its type and expiration.
fn copy_value(
    view: &mut TransactionView,
    from: &Key,
    to: &Key,
    if_exists: IfExists,
) -> Result<TransferOutcome, CommandError> {
    let Some(content) = view.get_live(from, Projection::Full)? else {
        return Ok(TransferOutcome::NoSource);
    };
    if must_keep_destination(view, from, to, if_exists)? {
        return Ok(TransferOutcome::DestinationKept);
    }
    view.delete(to)?;

    // Hidden entries name the key of some collections: the owner record of a tree, and the reminder
    // to delete a hash's expired fields. Copying only the value would leave those entries behind.
    match Collection::kind_bound_to_key(&content) {
        None => view.put(to, content)?,
        Some(kind) => Collection::open(view, from.clone(), kind)?.copy_to(view, to.clone())?,
    }
    Ok(TransferOutcome::Transferred)
}

/// Moves a value with its type and expiration.
fn move_value(
    view: &mut TransactionView,
    from: &Key,
    to: &Key,
    if_exists: IfExists,
) -> Result<TransferOutcome, CommandError> {
    let Some(content) = view.get_live(from, Projection::Full)? else {
        return Ok(TransferOutcome::NoSource);
    };
    if must_keep_destination(view, from, to, if_exists)? {
        return Ok(TransferOutcome::DestinationKept);
    }
    // The destination becomes a new key, which a running flush must spare.
    view.delete(to)?;

    // The hidden entries that name a collection's key (see `copy_value`) must follow the value.
    match Collection::kind_bound_to_key(&content) {
        None => view.put(to, content)?,
        Some(kind) => {
            let collection = Collection::open(view, from.clone(), kind)?;
            view.put(to, content)?;
            collection.transfer_to(view, to)?;
        }
    }

    view.delete(from)?;
    Ok(TransferOutcome::Transferred)
}

fn must_keep_destination(
    view: &mut TransactionView,
    from: &Key,
    to: &Key,
    if_exists: IfExists,
) -> Result<bool, CommandError> {
    Ok(from == to || (if_exists == IfExists::Keep && view.contains(to, Permission::Write)?))
}

pub(super) fn rename(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], _) = split(arguments)?;
    let from = context.key(from)?;
    let to = context.key(to)?;

    match move_value(context.view, &from, &to, IfExists::Replace)? {
        TransferOutcome::NoSource => Err(NO_KEY),
        TransferOutcome::Transferred | TransferOutcome::DestinationKept => Ok(Reply::OK),
    }
}

pub(super) fn renamenx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], _) = split(arguments)?;
    let from = context.key(from)?;
    let to = context.key(to)?;

    match move_value(context.view, &from, &to, IfExists::Keep)? {
        TransferOutcome::NoSource => Err(NO_KEY),
        TransferOutcome::DestinationKept => Ok(false.into()),
        TransferOutcome::Transferred => Ok(true.into()),
    }
}

pub(super) fn move_key(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, database], _) = split(arguments)?;
    let database = DatabaseNumber::parse(database)?;

    // A name that is too long for a key is shortened, so the whole name is stored with the key.
    // That happens automatically only in the client's database, which is enough for `RENAME`.
    context.keep_name(database, name)?;
    let to = database.key(name)?;
    let from = context.key(name)?;
    if from == to {
        return Err(SAME_KEY);
    }

    let outcome = move_value(context.view, &from, &to, IfExists::Keep)?;
    Ok((outcome == TransferOutcome::Transferred).into())
}

pub(super) fn copy(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], options) = split(arguments)?;

    let mut database = context.client.database;
    let mut if_exists = IfExists::Keep;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "replace" => if_exists = IfExists::Replace,
            "db" => database = DatabaseNumber::parse(options.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }

    // As in `move_key`, the destination may be in another database.
    context.keep_name(database, to)?;
    let from = context.key(from)?;
    let to = database.key(to)?;
    if from == to {
        return Err(SAME_KEY);
    }

    let outcome = copy_value(context.view, &from, &to, if_exists)?;
    Ok((outcome == TransferOutcome::Transferred).into())
}

//! Commands for keys of any type: `DEL`, `EXISTS`, `TYPE`, `RENAME`, `COPY` and `MOVE`.

use bytes::Bytes;
use kvstore_service::{Collection, Permission};
use kvstore_types::{Key, Projection};

use super::values::type_name;
use crate::{
    data::databases::DatabaseNumber,
    error::{CommandError, NO_KEY, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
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
            context.view.delete_if_hidden(&key)?;
        }
    }

    Ok(Reply::Integer(deleted))
}

pub(super) fn exists(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let mut found = 0;
    for name in names {
        found += i64::from(context.view.contains(&context.key(name)?, Permission::Read)?);
    }
    Ok(Reply::Integer(found))
}

pub(super) fn type_of(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let content = context.view.get(&context.key(name)?, Projection::Full)?;
    Ok(Reply::status(content.as_ref().map_or("none", type_name)))
}

/// Determines what happens if the destination key exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Replace,
    Keep,
}

/// Copies a value with its type and expiration, and deletes the source if `is_move` is set. Returns
/// `None` if the source does not exist, and `Some(false)` if the destination is left unchanged.
fn transfer(
    context: &mut CommandContext<'_>,
    (from, to): (&Key, &Key),
    if_exists: IfExists,
    is_move: bool,
) -> Result<Option<bool>, CommandError> {
    let view = &mut *context.view;
    let Some(content) = view.get(from, Projection::Full)? else { return Ok(None) };
    if from == to || (if_exists == IfExists::Keep && view.contains(to, Permission::Write)?) {
        return Ok(Some(false));
    }

    // The parts of a paged collection belong to exactly one key.
    let paged =
        Collection::paged_kind(&content).map(|kind| Collection::open(view, from.clone(), kind));
    match paged.transpose()? {
        Some(paged) if is_move => {
            view.put(to, content).and_then(|()| paged.transfer_to(view, to))?
        }
        Some(paged) => paged.copy_to(view, to.clone())?,
        None => view.put(to, content)?,
    }
    if is_move {
        view.delete(from)?;
    }
    Ok(Some(true))
}

pub(super) fn rename(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], _) = split(arguments)?;
    let (from, to) = (context.key(from)?, context.key(to)?);
    transfer(context, (&from, &to), IfExists::Replace, true)?.map(|_| Reply::OK).ok_or(NO_KEY)
}

pub(super) fn renamenx(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], _) = split(arguments)?;
    let (from, to) = (context.key(from)?, context.key(to)?);
    transfer(context, (&from, &to), IfExists::Keep, true)?.map(Reply::from).ok_or(NO_KEY)
}

pub(super) fn move_key(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, database], _) = split(arguments)?;
    let database = DatabaseNumber::parse(database)?;

    context.keep_name(database, name)?;
    let (to, from) = (database.key(name)?, context.key(name)?);
    if from == to {
        return Err(SAME_KEY);
    }
    Ok((transfer(context, (&from, &to), IfExists::Keep, true)? == Some(true)).into())
}

pub(super) fn copy(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([from, to], options) = split(arguments)?;
    let (mut database, mut if_exists, mut options) =
        (context.client.database, IfExists::Keep, options.iter());
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "replace" => if_exists = IfExists::Replace,
            "db" => database = DatabaseNumber::parse(options.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }

    context.keep_name(database, to)?;
    let (from, to) = (context.key(from)?, database.key(to)?);
    if from == to {
        return Err(SAME_KEY);
    }
    Ok((transfer(context, (&from, &to), if_exists, false)? == Some(true)).into())
}

pub(super) const OBJECT: Subcommands =
    Subcommands { command: "object", arities: &[("encoding", 3)] };

/// Reports the encoding that Redis uses for large values of the key's type.
pub(super) fn object(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    let ("encoding", [name]) = (keyword(subcommand).as_str(), arguments) else {
        return OBJECT.other(subcommand, arguments.len());
    };

    let Some(value) = context.view.get(&context.key(name)?, Projection::Full)? else {
        return Ok(Reply::Null);
    };

    Ok(Reply::bulk(match type_name(&value) {
        "string" => "raw",
        "list" => "quicklist",
        "zset" => "skiplist",
        "stream" => "stream",
        _ => "hashtable",
    }))
}

//! Keys of any type: DEL, EXISTS, TYPE, RENAME, COPY, MOVE.

use bytes::Bytes;
use kvstore_service::Right;
use kvstore_types::{Key, Projection};

use super::values::type_name;
use crate::{
    command::{Answer, Context, split, word},
    databases::Database,
    error::{Failure, SYNTAX},
    reply::Reply,
};

const NO_KEY: Failure = Failure::text("ERR no such key");
const SAME_KEY: Failure = Failure::text("ERR source and destination objects are the same");

pub(super) fn del(context: &mut Context<'_>, names: &[Bytes]) -> Answer {
    let mut deleted = 0;
    for name in names {
        let key = context.key(name)?;
        if context.view.contains(&key, Right::Write)? {
            context.view.delete(&key)?;
            deleted += 1;
        }
    }
    Ok(Reply::Integer(deleted))
}

pub(super) fn exists(context: &mut Context<'_>, names: &[Bytes]) -> Answer {
    let mut found = 0;
    for name in names {
        found += i64::from(context.view.contains(&context.key(name)?, Right::Read)?);
    }
    Ok(Reply::Integer(found))
}

pub(super) fn type_of(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name], _) = split(arguments)?;
    Ok(Reply::status(
        context.view.get(&context.key(name)?, Projection::Full)?.as_ref().map_or("none", type_name),
    ))
}

/// What becomes of a key that is in the way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occupied {
    Replace,
    Keep,
}

/// Copies a value with its type and expiry. `None` where the source is absent, `false` where the destination is kept.
fn copy_key(
    context: &mut Context<'_>,
    from: &Key,
    to: &Key,
    occupied: Occupied,
) -> Result<Option<bool>, Failure> {
    let Some(content) = context.view.get(from, Projection::Full)? else { return Ok(None) };
    if from == to || (occupied == Occupied::Keep && context.view.contains(to, Right::Write)?) {
        return Ok(Some(false));
    }
    context.view.put(to, content)?;
    Ok(Some(true))
}

fn rename_key(
    context: &mut Context<'_>,
    from: &Key,
    to: &Key,
    occupied: Occupied,
) -> Result<Option<bool>, Failure> {
    let copied = copy_key(context, from, to, occupied)?;
    if copied == Some(true) {
        context.view.delete(from)?;
    }
    Ok(copied)
}

pub(super) fn rename(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([from, to], _) = split(arguments)?;
    rename_key(context, &context.key(from)?, &context.key(to)?, Occupied::Replace)?
        .map(|_| Reply::OK)
        .ok_or(NO_KEY)
}

pub(super) fn renamenx(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([from, to], _) = split(arguments)?;
    rename_key(context, &context.key(from)?, &context.key(to)?, Occupied::Keep)?
        .map(Reply::from)
        .ok_or(NO_KEY)
}

pub(super) fn move_key(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([name, database], _) = split(arguments)?;
    let (to, from) = (Database::parse(database)?.key(name)?, context.key(name)?);
    if from == to {
        return Err(SAME_KEY);
    }
    Ok((rename_key(context, &from, &to, Occupied::Keep)? == Some(true)).into())
}

pub(super) fn copy(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([from, to], options) = split(arguments)?;
    let (mut database, mut occupied, mut options) =
        (context.client.database, Occupied::Keep, options.iter());
    while let Some(option) = options.next() {
        match word(option).as_str() {
            "replace" => occupied = Occupied::Replace,
            "db" => database = Database::parse(options.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }
    let (from, to) = (context.key(from)?, database.key(to)?);
    if from == to {
        return Err(SAME_KEY);
    }
    Ok((copy_key(context, &from, &to, occupied)? == Some(true)).into())
}

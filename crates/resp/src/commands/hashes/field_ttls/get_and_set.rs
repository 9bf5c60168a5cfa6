//! `HSETEX`, `HGETEX` and `HGETDEL`, which combine an access to fields with a change of their TTLs.
//!
//! A small hash is stored as a JSON object, which cannot hold TTLs. `update_with_ttls` converts it
//! if `NewTtls` says that a field will get one.

use bytes::Bytes;
use kvstore_service::{FieldTtl, Permission};

use super::{
    access_options::{AccessArguments, FieldAccess, SetCondition},
    arguments::{TtlChange, parse_fields},
    expire::{edit_each, expiries, parse},
};
use crate::{
    commands::hashes::{
        access::{NOTHING_ADDED, NewTtls, store, update, update_with_ttls},
        lookups::values,
        writes::{count_where, set_fields},
    },
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn hsetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    // Unlike the other commands, this one checks its arguments before the key's type.
    context.view.check_field_ttls()?;
    let ([name], rest) = split(arguments)?;
    let AccessArguments { change, condition, fields: added } =
        AccessArguments::parse(context, FieldAccess::Set, rest)?;
    let pairs = added.as_chunks().0;

    if let Some(condition) = condition {
        check_write_permission(context, name)?;
        // The condition requires either that all fields exist or that none does.
        let must_exist = condition == SetCondition::AllExist;
        if expiries(context, name, pairs)?.iter().any(|expiry| expiry.exists() != must_exist) {
            return Ok(false.into());
        }
    }

    // A deadline in the future needs a collection. Keeping or removing TTLs does not, and a
    // deadline that has passed deletes the fields. `store` is the variant of `update` for a command
    // that is sure to store `added`.
    let applied = match change {
        TtlChange::Set(ttl @ FieldTtl::Until(_)) => {
            update_with_ttls(context, name, NewTtls::Certain, |hash| set_fields(hash, pairs, ttl))
        }
        TtlChange::Set(ttl) => store(context, name, added, |hash| set_fields(hash, pairs, ttl)),
        TtlChange::Delete => update(context, name, NOTHING_ADDED, |hash| {
            count_where(hash, pairs, |hash, [field, _]| hash.remove(field))
        }),
    };
    applied.map(|_count| true.into())
}

pub(crate) fn hgetex(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, parsed) = parse(context, arguments, |context, rest| {
        AccessArguments::parse(context, FieldAccess::Get, rest)
    })?;
    get_and_change(context, name, parsed.fields, parsed.change)
}

pub(crate) fn hgetdel(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let (name, fields) = parse(context, arguments, |_, rest| parse_fields(rest))?;
    get_and_change(context, name, fields, TtlChange::Delete)
}

/// Returns the values of fields and changes their TTLs. The reply is built first, because it may
/// turn out to be too large.
fn get_and_change(
    context: &mut CommandContext<'_>,
    name: &[u8],
    fields: &[Bytes],
    change: TtlChange,
) -> CommandResult {
    check_write_permission(context, name)?;
    let reply = values(context, name, fields)?;
    if change == TtlChange::Set(FieldTtl::Keep) {
        return Ok(reply);
    }
    let Reply::Array(replies) = reply else { return Ok(reply) };
    let mut replies = replies.into_iter();

    let expiring = if change.sets_deadline() { fields } else { &[] };
    update_with_ttls(context, name, NewTtls::IfPresent(expiring), |hash| {
        edit_each(hash, fields, |hash, field| {
            let value = replies.next().unwrap_or(Reply::Null);
            match change {
                TtlChange::Set(ttl) => hash.set_ttl(field, ttl).map(|()| value),
                // A field that is listed twice is missing the second time.
                TtlChange::Delete => Ok(if hash.remove(field)? { value } else { Reply::Null }),
            }
        })
    })
}

/// A command that may write needs the permission even if it changes nothing.
fn check_write_permission(context: &CommandContext<'_>, name: &[u8]) -> Result<(), CommandError> {
    let key = context.key(name)?;
    Ok(context.view.caller().check_key(Permission::Write, &key)?)
}

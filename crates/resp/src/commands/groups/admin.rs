//! `XGROUP`, which creates and deletes groups and consumers.

use bytes::Bytes;
use kvstore_types::CollectionKind::Stream;

use super::common::{no_such_group, now, subcommand_syntax};
use crate::{
    commands::{collections::update, streams::parse_id},
    error::CommandError,
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

pub(crate) const XGROUP: Subcommands = Subcommands {
    command: "xgroup",
    arities: &[
        ("create", -5),
        ("setid", -5),
        ("destroy", 4),
        ("createconsumer", 5),
        ("delconsumer", 5),
    ],
};

pub(crate) fn only_removes(arguments: &[Bytes]) -> bool {
    arguments
        .first()
        .is_some_and(|action| matches!(keyword(action).as_str(), "destroy" | "delconsumer"))
}

pub(crate) fn xgroup(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    XGROUP.check(subcommand, arguments.len() + 2)?;
    let [key, name, rest @ ..] = arguments else {
        return XGROUP.other(subcommand, arguments.len());
    };
    let (action, syntax) = (keyword(subcommand), || subcommand_syntax("XGROUP", subcommand));
    let (mut creates_stream, mut entries_read, mut options) = (false, None, rest.iter().skip(1));
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "mkstream" if action == "create" => creates_stream = true,
            "entriesread" => match parse_integer(options.next().ok_or_else(syntax)?)? {
                ..-1 => {
                    return Err(CommandError::text(
                        "ERR value for ENTRIESREAD must be positive or -1",
                    ));
                }
                count => entries_read = u64::try_from(count).ok(),
            },
            _ => return Err(syntax()),
        }
    }
    update(context, key, Stream, |context, stream| {
        if !stream.exists() && !creates_stream {
            return Err(CommandError::text(
                "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
                 want to use the MKSTREAM option to create an empty stream automatically.",
            ));
        }
        let (last_id, now) = (stream.last_id(), now(context));
        let mut groups = stream.groups(context.view);
        match (action.as_str(), groups.group(name)?, rest) {
            ("destroy", None, _) => Ok(false.into()),
            ("destroy", Some(group), _) => Ok(groups.delete_group(group).map(|()| true.into())?),
            (_, None, _) if action != "create" => Err(no_such_group(key, name)),
            ("create" | "setid", existing, [id, ..]) if rest.len() <= 4 => {
                let id = match (&**id, action.as_str()) {
                    (b"$", _) => last_id,
                    (b"-", "setid") => 0,
                    (b"+", "setid") => u128::MAX,
                    _ => parse_id(id)?,
                };
                if action == "create" && existing.is_some() {
                    return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
                }
                let mut group = groups.group_or_new(name)?;
                (group.last_delivered_id, group.entries_read) = (id, entries_read);
                Ok(groups.save_group(&group).map(|()| Reply::OK)?)
            }
            ("createconsumer", Some(group), [consumer]) => {
                let is_new = groups.consumer(&group, consumer)?.is_none();
                if is_new {
                    let mut consumer = groups.consumer_or_new(&group, consumer)?;
                    consumer.seen_time = now;
                    groups.save_consumer(&consumer)?;
                }
                Ok(is_new.into())
            }
            ("delconsumer", Some(mut group), [consumer]) => {
                let Some(consumer) = groups.consumer(&group, consumer)? else {
                    return Ok(Reply::Integer(0));
                };
                let pending = consumer.pending_count();
                groups.delete_consumer(&mut group, consumer)?;
                Ok(groups.save_group(&group).map(|()| pending.into())?)
            }
            _ => Err(syntax()),
        }
    })
}

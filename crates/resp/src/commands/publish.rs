//! `PUBLISH` and `SPUBLISH`, which write a short-lived entry, and `PUBSUB`.

use bytes::Bytes;

use crate::{
    data::glob::Glob,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    node::channels::{SubscriptionKind, parse_channel},
    protocol::reply::Reply,
};

pub(super) const PUBSUB: Subcommands = Subcommands {
    command: "pubsub",
    arities: &[
        ("channels", -2),
        ("numsub", -2),
        ("numpat", 2),
        ("shardchannels", -2),
        ("shardnumsub", -2),
    ],
};

pub(super) fn publish(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, message], _) = split(arguments)?;
    if !context.node.service.has_change_feed() {
        context.node.service.check_change_feed()?;
    }

    let channel = parse_channel(name)?;
    context.view.publish(&channel, message.clone())?;

    let CommandContext { node, state, deadline, .. } = context;
    Ok(Reply::count(node.channels.count_receivers(name, &channel, &mut state.counted, deadline)?))
}

pub(super) fn lists_channels(arguments: &[Bytes]) -> bool {
    arguments.first().is_some_and(|name| keyword(name).ends_with("channels"))
}

pub(super) fn pubsub(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    let (channels, caller) = (&context.node.channels, context.view.caller());
    let may_see = |name: &[u8]| {
        parse_channel(name).is_ok_and(|channel| caller.may_read(channel.permission_key()))
    };
    let lowercase = keyword(subcommand);
    let kind = if lowercase.starts_with("shard") {
        SubscriptionKind::ShardChannel
    } else {
        SubscriptionKind::Channel
    };
    Ok(match (lowercase.as_str(), arguments) {
        ("channels" | "shardchannels", [] | [_]) => {
            let pattern = arguments.first().map_or(Ok(Glob::ALL), |pattern| Glob::new(pattern))?;
            let mut found = Vec::new();
            for name in channels.names(kind) {
                if may_see(&name) && pattern.matches_with_deadline(&name, context.deadline)? {
                    found.push(Reply::Bulk(name));
                }
            }
            Reply::Array(found)
        }
        ("numsub" | "shardnumsub", names) => {
            let count = |name: &Bytes| {
                Reply::count(if may_see(name) { channels.subscribers(kind, name) } else { 0 })
            };
            Reply::Array(
                names.iter().flat_map(|name| [Reply::Bulk(name.clone()), count(name)]).collect(),
            )
        }
        ("numpat", []) => Reply::count(channels.names(SubscriptionKind::Pattern).len()),
        _ => return PUBSUB.other(subcommand, arguments.len()),
    })
}

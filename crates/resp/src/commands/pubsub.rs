//! `PUBLISH` and `SPUBLISH`, which write a short-lived entry, and `PUBSUB`.

use bytes::Bytes;
use kvstore_service::Caller;
use kvstore_structures::Audience;

use super::clients::check_only_node;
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
    publish_to(context, Audience::Ordinary, arguments)
}

pub(super) fn spublish(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    publish_to(context, Audience::Sharded, arguments)
}

fn publish_to(
    context: &mut CommandContext<'_>,
    audience: Audience,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, message], _) = split(arguments)?;

    // A store that has no change feed could never deliver the message, so let `check_change_feed`
    // fail with the store's reason. A feed that is only unavailable at the moment does not fail the
    // command.
    if !context.node.service.has_change_feed() {
        context.node.service.check_change_feed()?;
    }

    let channel = parse_channel(name)?;
    context.view.publish(&channel, audience, message.clone())?;

    let CommandContext { node, state, deadline, .. } = context;
    let counted = &mut state.counted;
    Ok(Reply::count(node.channels.count_receivers(name, &channel, audience, counted, deadline)?))
}

/// Returns whether a `PUBSUB` call is `CHANNELS` or `SHARDCHANNELS`, which can be slow.
pub(super) fn lists_channels(arguments: &[Bytes]) -> bool {
    arguments.first().is_some_and(|name| keyword(name).ends_with("channels"))
}

pub(super) fn pubsub(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    if PUBSUB.contains(subcommand) {
        check_only_node(context, "PUBSUB")?;
    }

    let lowercase = keyword(subcommand);
    let kind = if lowercase.starts_with("shard") {
        SubscriptionKind::ShardChannel
    } else {
        SubscriptionKind::Channel
    };

    match (lowercase.as_str(), arguments) {
        ("channels" | "shardchannels", []) => list_channels(context, kind, Glob::ALL),
        ("channels" | "shardchannels", [pattern]) => {
            list_channels(context, kind, Glob::new(pattern)?)
        }
        ("numsub" | "shardnumsub", names) => Ok(count_subscribers(context, kind, names)),
        ("numpat", []) => {
            Ok(Reply::count(context.node.channels.names(SubscriptionKind::Pattern).len()))
        }
        _ => PUBSUB.other(subcommand, arguments.len()),
    }
}

fn list_channels(
    context: &CommandContext<'_>,
    kind: SubscriptionKind,
    pattern: Glob<'_>,
) -> CommandResult {
    let caller = context.view.caller();

    let mut found = Vec::new();
    for name in context.node.channels.names(kind) {
        if may_see(caller, &name) && pattern.matches_with_deadline(&name, context.deadline)? {
            found.push(Reply::Bulk(name));
        }
    }
    Ok(Reply::Array(found))
}

/// Returns each name with its number of subscribers, which is 0 if the caller may not read it.
fn count_subscribers(
    context: &CommandContext<'_>,
    kind: SubscriptionKind,
    names: &[Bytes],
) -> Reply {
    let channels = &context.node.channels;
    let caller = context.view.caller();

    let pairs = names.iter().flat_map(|name| {
        let count = if may_see(caller, name) { channels.subscribers(kind, name) } else { 0 };
        [Reply::Bulk(name.clone()), Reply::count(count)]
    });
    Reply::Array(pairs.collect())
}

fn may_see(caller: &Caller, name: &[u8]) -> bool {
    parse_channel(name).is_ok_and(|channel| caller.may_read(channel.permission_key()))
}

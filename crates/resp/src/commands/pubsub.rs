//! `PUBLISH` and `SPUBLISH`, which write a short-lived entry, and `PUBSUB`.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kvstore_service::Caller;
use kvstore_structures::Audience;

use crate::{
    data::glob::Glob,
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    node::{
        channels::{SubscriptionKind, parse_channel},
        subscriber_queries::{encode_query, sum_replies},
    },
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
        ("numsub" | "shardnumsub", names) => count_subscribers(context, kind, names),
        ("numpat", []) => Ok(Reply::count(all_names(context, SubscriptionKind::Pattern)?.len())),
        _ => PUBSUB.other(subcommand, arguments.len()),
    }
}

fn list_channels(
    context: &mut CommandContext<'_>,
    kind: SubscriptionKind,
    pattern: Glob<'_>,
) -> CommandResult {
    let names = all_names(context, kind)?;
    let caller = context.view.caller();

    let mut found = Vec::new();
    for name in names {
        if may_see(caller, &name) && pattern.matches_with_deadline(&name, context.deadline)? {
            found.push(Reply::Bulk(name));
        }
    }
    Ok(Reply::Array(found))
}

/// Returns each name with its number of subscribers, which is 0 if the caller may not read it.
fn count_subscribers(
    context: &mut CommandContext<'_>,
    kind: SubscriptionKind,
    names: &[Bytes],
) -> CommandResult {
    if names.is_empty() {
        return Ok(Reply::Array(Vec::new()));
    }

    let remote = counts_of_database_peers(context, kind, names)?;
    let channels = &context.node.channels;
    let caller = context.view.caller();

    let pairs = names.iter().flat_map(|name| {
        let count = channels.subscribers(kind, name) + remote.get(name).copied().unwrap_or(0);
        [Reply::Bulk(name.clone()), Reply::count(if may_see(caller, name) { count } else { 0 })]
    });
    Ok(Reply::Array(pairs.collect()))
}

fn all_names(
    context: &mut CommandContext<'_>,
    kind: SubscriptionKind,
) -> Result<HashSet<Bytes>, CommandError> {
    let remote = counts_of_database_peers(context, kind, &[])?;
    let mut names = context.node.channels.names(kind);
    names.extend(remote.into_keys());
    Ok(names)
}

/// Counts the subscribers of the other nodes on a PostgreSQL database, for all names if `names` is empty.
/// A cluster node needs no query, because it knows the counts of the others.
fn counts_of_database_peers(
    context: &mut CommandContext<'_>,
    kind: SubscriptionKind,
    names: &[Bytes],
) -> Result<HashMap<Bytes, usize>, CommandError> {
    let node = context.node;
    if node.service.node_presence().is_none() {
        return Ok(HashMap::new());
    }

    let replies =
        context.view.block_on(node.ask_other_nodes("PUBSUB", encode_query(kind, names)))??;
    sum_replies(&replies)
        .map_err(|error| format!("ERR the reply of another node is invalid: {error}").into())
}

fn may_see(caller: &Caller, name: &[u8]) -> bool {
    parse_channel(name).is_ok_and(|channel| caller.may_read(channel.permission_key()))
}

//! PUBLISH, which writes a short-lived entry, and PUBSUB.

use bytes::Bytes;
use kvstore_service::Content;
use kvstore_types::Ttl;

use super::subcommands::other_subcommand;
use crate::{
    channels::{Topic, message_key},
    command::{Answer, Context, split, word},
    error::Failure,
    glob::Glob,
    reply::Reply,
};

pub(super) fn publish(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([channel, message], _) = split(arguments)?;
    if !context.node.service.keeps_changes() {
        return Err(Failure::text("ERR PUBLISH needs the embedded store or a cluster: PostgreSQL has no change feed here"));
    }
    let key = message_key(channel, context.view.keys_used())?;
    context.view.put(&key, Content { bytes: message.clone(), media_type: None, ttl: Ttl::from_seconds(1).ok() })?;
    Ok(Reply::count(context.node.channels.receivers(channel, &key).len()))
}

pub(super) fn pubsub(context: &mut Context<'_>, arguments: &[Bytes]) -> Answer {
    let ([subcommand], arguments) = split(arguments)?;
    let (channels, caller) = (&context.node.channels, context.view.caller());
    let may_see = |channel: &[u8]| message_key(channel, 0).is_ok_and(|key| caller.may_read(&key));
    Ok(match (word(subcommand).as_str(), arguments) {
        ("channels", [] | [_]) => {
            let pattern = arguments.first().map_or(Ok(Glob::ALL), |pattern| Glob::new(pattern))?;
            let names = channels.names(Topic::Channel).into_iter();
            Reply::Array(names.filter(|name| pattern.matches(name) && may_see(name)).map(Reply::Bulk).collect())
        }
        ("numsub", names) => {
            let count = |name: &Bytes| Reply::count(if may_see(name) { channels.subscribers(name) } else { 0 });
            Reply::Array(names.iter().flat_map(|name| [Reply::Bulk(name.clone()), count(name)]).collect())
        }
        ("numpat", []) => Reply::count(channels.names(Topic::Pattern).len()),
        _ => return other_subcommand("pubsub", subcommand, arguments.len()),
    })
}

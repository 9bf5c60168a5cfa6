//! `XREADGROUP` and `XACK`, with which a consumer reads entries and acknowledges them.

use bytes::Bytes;
use kvstore_types::CollectionKind::Stream;

use super::{common::find_group, delivery::Delivery};
use crate::{
    commands::{
        collections::{reply_limit::ReplyLimit, update},
        streams::{
            ids::parse_id,
            read_options::{ReadCommand, StreamRead},
        },
    },
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The ID that requests entries that have not been delivered to any consumer of the group.
const NEW_ENTRIES: &[u8] = b">";

/// Makes one attempt of `XREADGROUP`.
pub(crate) fn xreadgroup(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let StreamRead { group, no_ack, count, names, ids, .. } =
        StreamRead::parse(arguments, ReadCommand::ReadGroup)?;
    let (group, consumer) =
        group.ok_or(CommandError::text("ERR Missing GROUP option for XREADGROUP"))?;

    let mut limit = if ids.iter().all(|id| id == NEW_ENTRIES) {
        ReplyLimit::for_new_entries(context, count)
    } else {
        ReplyLimit::large(context)
    };

    let mut found = Vec::new();
    for (key, id) in names.iter().zip(ids) {
        limit.start_key();
        let entries = update(context, key, Stream, |context, stream| {
            let error_suffix = " in XREADGROUP with GROUP option";
            let group = find_group(context, stream, [key, group], error_suffix)?;
            let mut delivery = Delivery::new(context, stream, group, consumer)?;

            match &**id {
                NEW_ENTRIES => delivery.read_new(context, count, no_ack, &mut limit)?,
                b"$" => return Err(meaningless_id('$')),
                b"+" => return Err(meaningless_id('+')),
                id => delivery.read_history(context, parse_id(id)?, count, &mut limit)?,
            }
            delivery.finish(context)
        })?;

        // A read of the consumer's history lists its stream even if it finds no entries.
        let reads_history = id != NEW_ENTRIES;
        if reads_history || !entries.is_empty() {
            found.extend([Reply::Bulk(key.clone()), Reply::Array(entries)]);
        }
    }

    Ok(if found.is_empty() { Reply::NullArray } else { Reply::PairMap(found) })
}

fn meaningless_id(id: char) -> CommandError {
    format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history \
         of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} \
         ID would just return an empty result set.",
    )
    .into()
}

pub(crate) fn xack(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([key, group], ids) = split(arguments)?;

    update(context, key, Stream, |context, stream| {
        let mut groups = stream.groups(context.view);
        let Some(mut group) = groups.group(group)? else { return Ok(Reply::Integer(0)) };

        let mut acknowledged = 0_u64;
        for id in ids {
            context.deadline.check()?;
            // A consumer must be passed only if this command saves that consumer afterwards.
            let loaded_consumer = None;
            let was_pending = groups.acknowledge((&mut group, loaded_consumer), parse_id(id)?)?;
            if was_pending {
                acknowledged += 1;
            }
        }

        if acknowledged > 0 {
            groups.save_group(&group)?;
        }
        Ok(acknowledged.into())
    })
}

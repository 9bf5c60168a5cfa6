//! The commands that list the fields of a hash.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use kvstore_service::Collection;
use kvstore_types::CollectionKind;

use super::reader::read;
use crate::{
    commands::{
        collections::{
            self,
            random_sample::RandomSample,
            range_replies::{detached, replies_while},
            ranks::Direction::Forward,
        },
        options::scan::{ScanOptions, ScanTarget, parse_cursor},
    },
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The parts of each field that a reply contains.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Columns {
    Names,
    Values,
    Both,
}

impl Columns {
    fn includes_names(self) -> bool {
        self != Self::Values
    }

    fn includes_values(self) -> bool {
        self != Self::Names
    }
}

pub(crate) fn hgetall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().flatten()).map(Reply::Map),
        |context, hash| collection_columns(context, hash, Columns::Both).map(Reply::Map),
    )
}

pub(crate) fn hkeys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().map(|[field, _]| field)).map(Reply::Array),
        |context, hash| collection_columns(context, hash, Columns::Names).map(Reply::Array),
    )
}

pub(crate) fn hvals(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    read(
        context,
        name,
        |hash, builder| builder.replies(hash.pairs().map(|[_, value]| value)).map(Reply::Array),
        |context, hash| collection_columns(context, hash, Columns::Values).map(Reply::Array),
    )
}

/// Returns the selected columns of every field that has not expired.
fn collection_columns(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    columns: Columns,
) -> Result<Vec<Reply>, CommandError> {
    // The expired fields occupy one range of ranks, so the reply consists of the fields
    // before and after that range.
    let expired = hash.expired_ranks(context.view)?;
    if expired.is_empty() {
        return columns_of_ranks(context, hash, 0..hash.len(), columns);
    }

    let mut replies = columns_of_ranks(context, hash, 0..expired.start, columns)?;
    replies.extend(columns_of_ranks(context, hash, expired.end..hash.len(), columns)?);
    Ok(replies)
}

fn columns_of_ranks(
    context: &mut CommandContext<'_>,
    hash: &Collection,
    ranks: Range<u64>,
    columns: Columns,
) -> Result<Vec<Reply>, CommandError> {
    // A slice would keep its whole page in memory, or the column that the reply omits. Only an
    // element of an inline hash has its own buffer, which a reply with both columns can share.
    let needs_copy = hash.paged_bytes().is_some() || columns != Columns::Both;

    replies_while(context, hash, ranks, Forward, |element, replies| {
        let selection = [columns.includes_names(), columns.includes_values()];
        for (is_selected, string) in selection.into_iter().zip(element.fields()) {
            if is_selected {
                replies.push(Reply::Bulk(if needs_copy { detached(string) } else { string }));
            }
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Returns all fields of a document in the first page, as Redis does for small hashes.
pub(crate) fn hscan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, cursor], options) = split(arguments)?;
    parse_cursor(cursor)?;

    read(
        context,
        name,
        |hash, builder| {
            // As in Redis, the scan of a missing key ignores its options, even if they are invalid.
            let options = if hash.len() == 0 { &[] } else { options };
            let options = ScanOptions::parse(options, ScanTarget::Fields)?;

            let mut found = Vec::new();
            for [field, value] in hash.pairs() {
                let deadline = builder.context.deadline;
                if options.pattern.matches_with_deadline(&field.bytes(), deadline)? {
                    found.push(builder.reply(Some(field))?);
                    if options.has_values {
                        found.push(builder.reply(Some(value))?);
                    }
                }
            }

            Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(found)]))
        },
        |context, _| collections::scan::scan(context, CollectionKind::Hash, arguments),
    )
}

pub(crate) fn hrandfield(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let sample = RandomSample::parse(options, "withvalues")?;

    read(
        context,
        name,
        |hash, builder| {
            let pairs: Vec<_> = hash.pairs().collect();
            let ranks = sample.ranks(builder.context, pairs.len() as u64)?;
            let chosen = ranks.into_iter().filter_map(|rank| pairs.get(rank as usize));
            let elements = chosen.flat_map(|pair| pair.iter().copied().take(sample.columns));
            Ok(sample.reply(builder.replies(elements)?))
        },
        |context, hash| {
            sample.read(context, hash, |element| {
                Vec::from_iter(element.fields().map(detached).map(Reply::Bulk))
            })
        },
    )
}

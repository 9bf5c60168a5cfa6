//! The commands that list the fields of a hash.

use bytes::Bytes;
use kvstore_service::Budget;
use kvstore_structures::{Columns, TransactionView};

use super::open;
use crate::{
    commands::{
        collections::{
            random_sample::RandomSample, range_replies::DEADLINE_CHECK_ELEMENTS, scan::page_size,
        },
        options::scan::{ScanOptions, ScanTarget, parse_cursor},
    },
    data::deadline::Deadline,
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    node::memory_meter::MemoryMeter,
    protocol::reply::Reply,
};

pub(crate) fn hgetall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    list(context, arguments, Columns::Both).map(Reply::Map)
}

pub(crate) fn hkeys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    list(context, arguments, Columns::Names).map(Reply::Array)
}

pub(crate) fn hvals(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    list(context, arguments, Columns::Values).map(Reply::Array)
}

fn list(
    context: &mut CommandContext<'_>,
    arguments: &[Bytes],
    columns: Columns,
) -> Result<Vec<Reply>, CommandError> {
    let ([name], _) = split(arguments)?;
    let hash = open(context, name)?;

    let (view, mut replies) = BulkReplies::split(context);
    hash.list(view, columns, |string| replies.push(string))?;
    Ok(replies.replies)
}

pub(crate) fn hscan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name, cursor], options) = split(arguments)?;
    let cursor = parse_cursor(cursor)?;
    let hash = open(context, name)?;

    // As in Redis, the scan of a missing key ignores its options, even if they are invalid.
    let options = if hash.is_stored() { options } else { &[] };
    let options = ScanOptions::parse(options, ScanTarget::Fields)?;

    let (view, mut found) = BulkReplies::split(context);
    let next = hash.scan(view, cursor, page_size(&options), |field, value| {
        if options.pattern.matches_with_deadline(&field, found.deadline)? {
            found.push(field)?;
            if options.has_values {
                found.push(value())?;
            }
        }
        Ok::<_, CommandError>(())
    })?;
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(found.replies)]))
}

pub(crate) fn hrandfield(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], options) = split(arguments)?;
    let sample = RandomSample::parse(options, "withvalues")?;
    let columns = if sample.columns == 1 { Columns::Names } else { Columns::Both };

    let hash = open(context, name)?;
    let field_count = hash.field_count(context.view)?;
    let positions = sample.ranks(context, field_count)?;

    let (view, mut replies) = BulkReplies::split(context);
    hash.list_at(view, &positions, columns, |string| replies.push(string))?;
    Ok(sample.reply(replies.replies))
}

/// Collects the strings of a listing, and charges their memory to the reply budget.
struct BulkReplies<'a> {
    replies: Vec<Reply>,
    meter: &'a mut MemoryMeter,
    budget: &'a Budget,
    deadline: &'a Deadline,
}

impl<'a> BulkReplies<'a> {
    /// Also returns the view, which the listing borrows at the same time.
    fn split(context: &'a mut CommandContext<'_>) -> (&'a mut TransactionView, Self) {
        let CommandContext { view, state, node, deadline, .. } = context;
        let budget = &node.reply_budget;
        (view, Self { replies: Vec::new(), meter: &mut state.meter, budget, deadline })
    }

    fn push(&mut self, string: Bytes) -> Result<(), CommandError> {
        if self.replies.len().is_multiple_of(DEADLINE_CHECK_ELEMENTS as usize) {
            self.deadline.check()?;
        }

        let reply = Reply::Bulk(string);
        self.meter.add(self.budget, reply.memory_bytes())?;
        self.replies.push(reply);
        Ok(())
    }
}

//! `SLOWLOG`, which shows the service's slow log in Redis's format.

use bytes::Bytes;
use kvstore_service::SlowLogEntry;

use crate::{
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::{numbers::integer, reply::Reply},
};

pub(crate) const SLOWLOG: Subcommands =
    Subcommands { command: "slowlog", arities: &[("get", -2), ("len", 2), ("reset", 2)] };

/// The number of entries that `SLOWLOG GET` returns without a count.
const DEFAULT_COUNT: i64 = 10;

pub(crate) fn slowlog(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    let log = context.node.service.slow_log(context.view.caller())?;

    match (keyword(subcommand).as_str(), arguments) {
        ("get", [] | [_]) => {
            let count = arguments.first().map_or(Some(DEFAULT_COUNT), |count| integer(count));
            let count = count
                .filter(|count| *count >= -1)
                .ok_or(CommandError::text("ERR count should be greater than or equal to -1"))?;

            // A count of -1 requests all entries.
            let entries = log.entries().into_iter().take(count.try_into().unwrap_or(usize::MAX));
            Ok(Reply::Array(entries.map(entry_reply).collect()))
        }
        ("len", []) => Ok(Reply::count(log.entries().len())),
        ("reset", []) => {
            log.clear();
            Ok(Reply::OK)
        }
        _ => SLOWLOG.other(subcommand, arguments.len()),
    }
}

/// Clients expect exactly six fields, so the details that Redis lacks form a last argument.
fn entry_reply(SlowLogEntry { id, time, duration_micros, request, .. }: SlowLogEntry) -> Reply {
    let details = format!(
        "(protocol={} token={} commands={})",
        request.protocol, request.token, request.commands
    );
    let words = [Some(request.operation.to_owned()), request.key, Some(details)];

    Reply::Array(vec![
        id.into(),
        Reply::Integer(time.whole_seconds()),
        duration_micros.into(),
        Reply::Array(words.into_iter().flatten().map(Reply::bulk).collect()),
        Reply::bulk(request.client.map(|address| address.to_string()).unwrap_or_default()),
        Reply::bulk(request.client_name.unwrap_or_default()),
    ])
}

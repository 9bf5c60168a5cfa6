//! Commands that list keys: `SCAN`, `KEYS` and `DBSIZE`. They see only the keys that the
//! caller may read.
//!
//! A `SCAN` cursor is a number for which this node remembers the last key that was covered.
//! [`scan_cursors`](crate::node::scan_cursors) decides whether an unknown cursor restarts the scan
//! or is rejected.

use std::time::Instant;

use bytes::Bytes;
use kvstore_service::Permission;
use kvstore_types::limits::PAGE_ENTRIES_MAX;

use super::{
    matching_names::MatchingNames,
    pages::{PageRead, visit_headers, visit_page},
    type_filter::TypeFilter,
};
use crate::{
    commands::options::scan::{ScanOptions, ScanTarget, parse_cursor},
    data::{databases::DatabaseNumber, glob::Glob, listing::KeyListing},
    error::CommandError,
    handler::{
        arguments::split,
        command::{CommandContext, CommandResult},
    },
    limits::{SCAN_KEYS_MIN, SCAN_NAME_BYTES_MAX, SCAN_PAGES_MAX},
    node::{keyspace::KeyCount, scan_cursors::ScanPosition},
    protocol::reply::Reply,
};

/// The cursor that tells the client that the scan is complete.
const FINAL_CURSOR: u64 = 0;
const UNKNOWN_CURSOR: CommandError = CommandError::text(
    "ERR invalid cursor; it has expired or belongs to another node, so restart the scan with \
     cursor 0",
);

const TOO_MANY_TO_COUNT: CommandError = CommandError::text(
    "ERR the keys could not be counted within 60 seconds; use INFO keyspace, which now counts them \
     in the background",
);

pub(crate) fn scan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([cursor], options) = split(arguments)?;
    let cursor = parse_cursor(cursor)?;
    let options = ScanOptions::parse(options, ScanTarget::Keys)?;

    let node = context.node;
    let now = node.service.store_clock();
    let position = node.cursors.lock().position(cursor, now, node.started_at.elapsed());
    let ScanPosition { after, has_restarted } = position.ok_or(UNKNOWN_CURSOR)?;

    let database = context.client.database;
    let prefix = options.pattern.prefix();
    let mut listing =
        KeyListing::new(context.view.caller(), Permission::Read, database, &prefix, after)?;
    let mut matches = MatchingNames::new(options.pattern, context);
    scan_pages(context, &mut listing, &options, &mut matches)?;

    // Names that are too long for a key are read separately. If they fill the reply, the next call
    // continues after the last one that was read, instead of at the listing's own cursor.
    let last_long_name = matches.add_long_names(context, SCAN_NAME_BYTES_MAX)?;
    let next = match last_long_name.or(listing.into_cursor()) {
        Some(last_key) => {
            let marked_at = if has_restarted { Some(now) } else { None };
            node.cursors.lock().issue(context.client.id, last_key, marked_at)
        }
        None => FINAL_CURSOR,
    };
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), matches.into_reply()]))
}

/// Lists about as many keys as one call of `SCAN` covers, and adds those of the requested type.
fn scan_pages(
    context: &mut CommandContext<'_>,
    listing: &mut KeyListing,
    options: &ScanOptions<'_>,
    matches: &mut MatchingNames<'_>,
) -> Result<(), CommandError> {
    let mut filter = options.type_name.as_deref().map(TypeFilter::new);
    let mut remaining = options.count.clamp(SCAN_KEYS_MIN, PAGE_ENTRIES_MAX);

    // Several pages may be needed, because a page ends at the end of each permitted prefix and when
    // it runs into another database's keys.
    for _ in 0..SCAN_PAGES_MAX {
        let read = visit_page(context, listing, remaining, |key, content| {
            remaining = remaining.saturating_sub(1);
            match &mut filter {
                Some(filter) => filter.add(key, content, matches),
                None => matches.add(key),
            }
        })?;
        if let Some(filter) = &mut filter {
            filter.finish_page(context, matches)?;
        }

        // A page can have fewer keys than were requested, so a nearly used quota counts as enough.
        let has_enough = remaining < SCAN_KEYS_MIN / 2;
        if read == PageRead::NoMorePages || has_enough {
            break;
        }
    }

    Ok(())
}

pub(crate) fn keys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([pattern], _) = split(arguments)?;
    let pattern = Glob::new(pattern)?;

    let database = context.client.database;
    let caller = context.view.caller();
    let mut listing = KeyListing::new(caller, Permission::Read, database, &pattern.prefix(), None)?;

    context.view.isolate_listings()?;
    let mut matches = MatchingNames::new(pattern, context);
    while visit_headers(context, &mut listing, |key, content| matches.add_if_live(key, content))?
        == PageRead::Visited
    {
        // `KEYS` has no cursor, so all long names of the page are read at once.
        matches.add_long_names(context, usize::MAX)?;
        matches.charge(context)?;
    }
    Ok(matches.into_reply())
}

pub(crate) fn count(
    context: &mut CommandContext<'_>,
    database: DatabaseNumber,
) -> Result<KeyCount, CommandError> {
    let mut listing = KeyListing::new(context.view.caller(), Permission::Read, database, "", None)?;

    let mut count = KeyCount::default();
    loop {
        let read = visit_headers(context, &mut listing, |_, content| {
            count.add(content.media_type.as_ref(), content.ttl.is_some());
            Ok(())
        });

        match read {
            Ok(PageRead::Visited) => {}
            Ok(PageRead::NoMorePages) => return Ok(count),
            Err(error) => return Err(explain_count_error(context, error)),
        }
    }
}

/// If the keys are too many for a command, hands their count over to the background.
fn explain_count_error(context: &CommandContext<'_>, error: CommandError) -> CommandError {
    // A transaction has less time, and the deadline also passes if the client disconnects.
    let has_had_full_time =
        !context.state.operation.is_compound() && Instant::now() >= context.deadline.at;
    if !error.is_timeout() || !has_had_full_time {
        return error;
    }

    context.node.keyspace.record_timeout(context.view.caller());
    TOO_MANY_TO_COUNT
}

pub(crate) fn dbsize(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    Ok(Reply::count(count(context, context.client.database)?.keys))
}

//! Commands that list keys: `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`. This module also implements
//! `FLUSHDB` and `FLUSHALL` for use inside a transaction. All of these commands only see keys under
//! the prefixes that the caller may access.
//!
//! A `SCAN` cursor is a number for which this node remembers the last key that was covered. If the
//! node does not know a cursor, it restarts the scan, because `SCAN` may return a key twice. The
//! later cursors of such a scan are marked (`has_restarted`), so that losing one of them can cause
//! an error instead of endless restarts (`scan_cursors.rs`).

use bytes::Bytes;
use kvstore_service::{DeletionAudit, Permission, TransactionValue};
use kvstore_types::{Key, Projection, limits::PAGE_ENTRIES_MAX};

use super::{matching_names::MatchingNames, values::type_name};
use crate::{
    data::{databases::DatabaseNumber, glob::Glob, listing::KeyListing},
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    limits::{SCAN_KEYS_MIN, SCAN_NAME_BYTES_MAX, SCAN_PAGES_MAX},
    node::{keyspace::KeyCount, scan_cursors::ScanPosition, state::RespSettings},
    protocol::reply::Reply,
};

const UNKNOWN_CURSOR: CommandError = CommandError::text(
    "ERR invalid cursor; it has expired or belongs to another node, so restart the scan with \
     cursor 0",
);
const NOVALUES_ONLY_IN_HSCAN: CommandError =
    CommandError::text("ERR NOVALUES option can only be used in HSCAN");
/// This error uses the `Limit` variant so that it rolls back the whole transaction, just like a
/// permission error. A `Text` error would fail only this command.
const DB0_PROTECTED: CommandError = CommandError::Limit(
    "FLUSHALL, and FLUSHDB in database 0, are disabled by --redis-protect-db0 because they would \
     delete the keys of the REST API; select another database and use FLUSHDB there",
);

/// What a scan returns, which determines the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanTarget {
    Keys,
    Members,
    Fields,
}

/// The options of `SCAN` and of the scans of collections.
pub(super) struct ScanOptions<'a> {
    pub(super) pattern: Glob<'a>,
    /// The value of `COUNT`, or 0 if it is absent. Each scan raises this to its own minimum.
    pub(super) count: usize,
    pub(super) type_name: Option<String>,
    /// `NOVALUES` clears this.
    pub(super) has_values: bool,
}

impl<'a> ScanOptions<'a> {
    pub(super) fn parse(
        mut arguments: &'a [Bytes],
        target: ScanTarget,
    ) -> Result<Self, CommandError> {
        let mut options = Self { pattern: Glob::ALL, count: 0, type_name: None, has_values: true };

        while let Some(option) = arguments.split_off_first() {
            match keyword(option).as_str() {
                "match" => options.pattern = Glob::new(take_value(&mut arguments)?)?,
                "count" => {
                    let count = usize::try_from(parse_integer(take_value(&mut arguments)?)?).ok();
                    options.count = count.filter(|count| *count > 0).ok_or(SYNTAX)?
                }
                "type" if target == ScanTarget::Keys => {
                    options.type_name = Some(keyword(take_value(&mut arguments)?))
                }
                "novalues" if target == ScanTarget::Fields => options.has_values = false,
                "novalues" => return Err(NOVALUES_ONLY_IN_HSCAN),
                _ => return Err(SYNTAX),
            }
        }

        Ok(options)
    }
}

fn take_value<'a>(arguments: &mut &'a [Bytes]) -> Result<&'a Bytes, CommandError> {
    arguments.split_off_first().ok_or(SYNTAX)
}

pub(super) fn parse_cursor(argument: &[u8]) -> Result<u64, CommandError> {
    let cursor = std::str::from_utf8(argument).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(CommandError::text("ERR invalid cursor"))
}

/// Passes each key of the next page to `visit`. Returns `false` if there are no more pages.
fn visit_page(
    context: &mut CommandContext<'_>,
    listing: &mut KeyListing,
    (limit, projection): (usize, Projection),
    mut visit: impl FnMut(&Key, &TransactionValue) -> Result<(), CommandError>,
) -> Result<bool, CommandError> {
    let Some(query) = listing.query(limit, projection) else { return Ok(false) };
    context.check_deadline()?;

    let mut result = Ok(());
    let next = context.view.list(&query, |key, content| {
        if result.is_ok() && listing.includes(key) {
            result = visit(key, content);
        }
    })?;

    // An error of `visit` takes precedence over an error of the listing.
    let advanced = listing.advance(next);
    result.and(advanced).map(|()| true)
}

/// The limit and the projection for pages that are as long as possible and have no values.
const KEYS_ONLY: (usize, Projection) = (PAGE_ENTRIES_MAX, Projection::Header);

pub(super) fn scan(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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

    // A name that is too long for a key is stored separately, so `matches` still has to read such
    // names. If they exceed the size limit, the scan continues after the last key whose name was
    // read, which is earlier than the listing's own cursor.
    let last_in_full_reply = matches.add_long_names(context, SCAN_NAME_BYTES_MAX)?;
    let last_key = last_in_full_reply.or(listing.into_cursor());
    let next = match last_key {
        Some(key) => {
            node.cursors.lock().issue(context.client.id, key, has_restarted.then_some(now))
        }
        None => 0,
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
    let projection =
        if options.type_name.is_some() { Projection::Full } else { Projection::Header };
    let mut remaining = options.count.clamp(SCAN_KEYS_MIN, PAGE_ENTRIES_MAX);

    // Several pages may be needed, because a page ends at the end of each permitted prefix and when
    // it runs into another database's keys.
    for _ in 0..SCAN_PAGES_MAX {
        let has_read_page =
            visit_page(context, listing, (remaining, projection), |key, content| {
                remaining = remaining.saturating_sub(1);
                let is_wanted =
                    options.type_name.as_ref().is_none_or(|wanted| wanted == type_name(content));
                if is_wanted { matches.add(key) } else { Ok(()) }
            })?;

        // A page can have fewer keys than were requested, so a nearly used quota counts as enough.
        let has_enough = remaining < SCAN_KEYS_MIN / 2;
        if !has_read_page || has_enough {
            break;
        }
    }

    Ok(())
}

pub(super) fn keys(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([pattern], _) = split(arguments)?;
    let pattern = Glob::new(pattern)?;

    let database = context.client.database;
    let caller = context.view.caller();
    let mut listing = KeyListing::new(caller, Permission::Read, database, &pattern.prefix(), None)?;

    let mut matches = MatchingNames::new(pattern, context);
    while visit_page(context, &mut listing, KEYS_ONLY, |key, _| matches.add(key))? {
        // `KEYS` has no cursor, so all long names of the page are read at once.
        matches.add_long_names(context, usize::MAX)?;
        matches.charge(context)?;
    }
    Ok(matches.into_reply())
}

pub(super) fn count(
    context: &mut CommandContext<'_>,
    database: DatabaseNumber,
) -> Result<KeyCount, CommandError> {
    let mut listing = KeyListing::new(context.view.caller(), Permission::Read, database, "", None)?;

    let mut count = KeyCount::default();
    let mut has_read_page = true;
    while has_read_page {
        has_read_page = visit_page(context, &mut listing, KEYS_ONLY, |_, content| {
            count.add(content.media_type.as_ref(), content.ttl.is_some());
            Ok(())
        })?;
    }

    Ok(count)
}

/// Appends the keys of the next page to `keys`. Returns `false` if there are no more pages.
fn collect_page(
    context: &mut CommandContext<'_>,
    listing: &mut KeyListing,
    keys: &mut Vec<Key>,
) -> Result<bool, CommandError> {
    visit_page(context, listing, KEYS_ONLY, |key, _| {
        keys.push(key.clone());
        Ok(())
    })
}

pub(super) fn dbsize(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    Ok(Reply::count(count(context, context.client.database)?.keys))
}

pub(super) fn randomkey(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    let database = context.client.database;
    let mut listing = KeyListing::new(context.view.caller(), Permission::Read, database, "", None)?;

    // The key is chosen from the first page that has any.
    let mut keys = Vec::new();
    while keys.is_empty() {
        let has_read_page = collect_page(context, &mut listing, &mut keys)?;
        if !has_read_page {
            return Ok(Reply::Null);
        }
    }
    let Some(key) = keys.get(rand::random_range(0..keys.len())) else {
        return Ok(Reply::Null);
    };

    let original = context.view.original_names(std::slice::from_ref(key))?.pop().flatten();
    Ok(original.map_or_else(|| Reply::bulk(database.name(key)), Reply::Bulk))
}

/// Returns whether the arguments of a flush command are empty, `SYNC` or `ASYNC`.
pub(super) fn is_flush_mode(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [mode] => matches!(keyword(mode).as_str(), "sync" | "async"),
        _ => false,
    }
}

/// Returns the databases that `FLUSHDB` or `FLUSHALL` empties. Fails if one of them is protected.
pub(crate) fn flushed_databases(
    is_all: bool,
    arguments: &[Bytes],
    selected: DatabaseNumber,
    settings: RespSettings,
) -> Result<Vec<DatabaseNumber>, CommandError> {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX);
    }
    if settings.protects_db0 && (is_all || selected.number() == 0) {
        return Err(DB0_PROTECTED);
    }

    Ok(DatabaseNumber::all().filter(|database| is_all || *database == selected).collect())
}

pub(super) fn flushdb(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    flush(context, FlushScope::SelectedDatabase, arguments)
}

pub(super) fn flushall(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    flush(context, FlushScope::AllDatabases, arguments)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushScope {
    SelectedDatabase,
    AllDatabases,
}

fn flush(
    context: &mut CommandContext<'_>,
    scope: FlushScope,
    arguments: &[Bytes],
) -> CommandResult {
    let is_all = scope == FlushScope::AllDatabases;
    let selected = context.client.database;
    let databases = flushed_databases(is_all, arguments, selected, context.node.settings)?;

    let mut audit = None;
    for database in databases {
        let mut listing = KeyListing::for_flush(context.view.caller(), database)?;
        let mut keys = Vec::new();
        while collect_page(context, &mut listing, &mut keys)? {
            for key in keys.drain(..) {
                context.view.delete(&key)?;
                audit.get_or_insert_with(|| start_audit(context, scope)).add_key(key);
            }
        }
    }

    if let Some(audit) = audit {
        context.state.has_flushed = true;
        context.view.audit_on_commit(audit);
    }
    Ok(Reply::OK)
}

fn start_audit(context: &CommandContext<'_>, scope: FlushScope) -> DeletionAudit {
    let (command, database) = match scope {
        FlushScope::SelectedDatabase => ("flushdb", Some(context.client.database.number())),
        FlushScope::AllDatabases => ("flushall", None),
    };
    DeletionAudit::new(context.view.caller(), context.client.peer, command, None)
        .in_database(database)
}

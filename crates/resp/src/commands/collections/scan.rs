//! Implements `SSCAN` and `ZSCAN`.

use bytes::Bytes;
use kvstore_structures::{Element, format_double};
use kvstore_types::{CollectionKind, limits::ELEMENTS_MAX};

use super::open;
use crate::{
    commands::options::scan::{ScanOptions, ScanTarget, parse_cursor},
    error::SYNTAX,
    handler::command::{CommandContext, CommandResult},
    limits::{SCAN_ELEMENTS_MIN, SHORT_PATTERN_BYTES_MAX},
    protocol::reply::Reply,
};

pub(crate) fn scan(
    context: &mut CommandContext<'_>,
    kind: CollectionKind,
    arguments: &[Bytes],
) -> CommandResult {
    let [name, cursor, options @ ..] = arguments else { return Err(SYNTAX) };
    let cursor = parse_cursor(cursor)?;
    let collection = open(context, name, kind)?;

    // As in Redis, the scan of a missing key ignores its options, even if they are invalid.
    let options = if collection.exists() { options } else { &[] };
    let options = ScanOptions::parse(options, ScanTarget::Members)?;

    let (elements, next) = collection.scan(context.view, cursor, page_size(&options))?;

    let mut replies = Vec::new();
    for element in elements {
        let mut strings = scanned_strings(kind, &element);
        if !options.has_values {
            strings.truncate(1);
        }
        if let Some(member) = strings.first()
            && options.pattern.matches_with_deadline(member, context.deadline)?
        {
            context.charge(element.payload.len() + strings.len() * size_of::<Reply>())?;
            replies.extend(strings.into_iter().map(Reply::Bulk));
        }
    }

    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(replies)]))
}

pub(crate) fn page_size(options: &ScanOptions<'_>) -> usize {
    options.count.clamp(SCAN_ELEMENTS_MIN, ELEMENTS_MAX)
}

/// Returns an element's member, followed by its score if it has one.
fn scanned_strings(kind: CollectionKind, element: &Element) -> Vec<Bytes> {
    match kind {
        CollectionKind::SortedSet => {
            vec![element.payload.clone(), format_double(element.score()).into()]
        }
        _ => vec![element.payload.clone()],
    }
}

/// Estimates the extra work of a scan. Each byte of its pattern can be compared with each byte of
/// the value, so the estimate grows with the length of the arguments.
pub(crate) fn scan_steps(arguments: &[Bytes]) -> usize {
    arguments.iter().map(Bytes::len).sum()
}

/// Returns whether any argument after a scan's key and cursor is long enough to be a slow pattern.
pub(crate) fn has_long_pattern(arguments: &[Bytes]) -> bool {
    arguments.iter().skip(2).any(|option| option.len() > SHORT_PATTERN_BYTES_MAX)
}

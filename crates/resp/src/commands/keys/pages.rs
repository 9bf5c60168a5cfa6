//! Reads a listing of keys page by page, inside a transaction.

use kvstore_structures::TransactionValue;
use kvstore_types::{Key, Projection, limits::PAGE_ENTRIES_MAX};

use crate::{data::listing::KeyListing, error::CommandError, handler::command::CommandContext};

#[derive(PartialEq, Eq)]
pub(super) enum PageRead {
    Visited,
    NoMorePages,
}

/// Passes each key of the next page to `visit`. The page has at most `limit` keys, and no values.
pub(super) fn visit_page(
    context: &mut CommandContext<'_>,
    listing: &mut KeyListing,
    limit: usize,
    mut visit: impl FnMut(&Key, &TransactionValue) -> Result<(), CommandError>,
) -> Result<PageRead, CommandError> {
    let Some(query) = listing.query(limit, Projection::Header) else {
        return Ok(PageRead::NoMorePages);
    };
    context.check_deadline()?;

    let mut visited = Ok(());
    let next = context.view.list(&query, |key, content| {
        if visited.is_ok() && listing.includes(key) {
            visited = visit(key, content);
        }
    })?;
    visited?;

    listing.advance(next)?;
    Ok(PageRead::Visited)
}

/// Like [`visit_page`], for a page that is as long as possible.
pub(super) fn visit_headers(
    context: &mut CommandContext<'_>,
    listing: &mut KeyListing,
    visit: impl FnMut(&Key, &TransactionValue) -> Result<(), CommandError>,
) -> Result<PageRead, CommandError> {
    visit_page(context, listing, PAGE_ENTRIES_MAX, visit)
}

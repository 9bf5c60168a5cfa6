//! Checks that an export, which reads its range in many requests, matches a single moment.
//!
//! The export notes what it has written for each key in a [`Ledger`]. At its end, it observes the
//! revisions of the keys, and compares them with the ledger (`comparison.rs`). If they agree, the
//! output is the state of the range at that moment, whatever was written before.
//!
//! The change feed is the better source of those revisions, because it reports only the written
//! keys, and all of them at one moment. A second listing replaces it if the feed is unavailable or
//! incomplete.

mod comparison;
mod feed;
mod fingerprint;
mod ledger;
mod listed_entry;
mod range;

use kvstore_types::Key;

use self::{
    comparison::{Comparison, Verdict},
    range::ObservedRevisions,
};
pub(super) use self::{
    feed::FeedFollower,
    ledger::{Ledger, LedgerRecord},
    range::ExportedRange,
};
use crate::limits::EXPORT_COMPARISONS_MAX;

/// Returns a key whose state differs from the exported one, or `None` if the export matches a single
/// moment. `feed` must have been started before the export's first read.
pub(super) async fn find_changed_key(
    range: &ExportedRange,
    mut feed: Option<FeedFollower>,
    mut ledger: Ledger,
) -> anyhow::Result<Option<Key>> {
    let mut comparison = Comparison::new(range);
    let mut unsettled_key = None;

    for _ in 0..EXPORT_COMPARISONS_MAX {
        let written_keys = match &mut feed {
            Some(feed) => feed.written_keys().await,
            None => None,
        };
        let revisions = match written_keys {
            Some(keys) if keys.is_empty() => return Ok(None),
            Some(keys) => ObservedRevisions::of_written_keys(keys),
            None => range.list_revisions(),
        };

        match comparison.run(revisions, &mut ledger).await? {
            Verdict::Same => return Ok(None),
            Verdict::Changed(key) => return Ok(Some(key)),
            Verdict::Unsettled(key) => unsettled_key = Some(key),
        }
    }
    Ok(unsettled_key)
}

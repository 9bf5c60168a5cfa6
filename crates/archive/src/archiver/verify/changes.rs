//! Compares the archive with the last scan, using at most three single-page listings and a few HEAD
//! requests. `ExpectedObjects` holds what that scan found.
//!
//! The *marker* is an empty object that the first startup writes. Its absence means that the
//! location was emptied or unmounted.

use std::sync::Arc;

use crate::{
    archiver::{context::ArchiverContext, expected::ExpectedObjects},
    error::ArchiveError,
};

/// How the archive differs from the last scan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ArchiveChange {
    None,
    /// Another server has uploaded something.
    OtherWriter,
    ObjectMissing,
    MarkerMissing,
}

/// How much of the archive a verification examines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VerificationScope {
    Full,
    /// Only looks for other writers and for discarded histories.
    OtherWriters,
}

/// Compares the archive with the last scan.
pub(super) async fn compare(
    context: &ArchiverContext,
    store: &Arc<str>,
    scope: VerificationScope,
) -> Result<ArchiveChange, ArchiveError> {
    let archive = &context.archive;
    let mut expected = context.expected.lock().await;

    let mut has_other_writer = false;
    if scope == VerificationScope::Full {
        let top_level = archive.list_top_level().await?;
        if !top_level.has_marker {
            return Ok(ArchiveChange::MarkerMissing);
        }
        has_other_writer =
            top_level.stores.iter().any(|store| !expected.stores.contains(store.as_str()));
    }

    // `required` holds the needed objects that a deletion by age would remove first. `diverged`
    // holds the last object of each history with writes that this store lacks. If such an object
    // is gone, an operator has probably discarded that history.
    let required = match scope {
        VerificationScope::Full => expected.required.as_slice(),
        VerificationScope::OtherWriters => &[],
    };
    for path in required.iter().chain(&expected.diverged) {
        if !archive.exists(path).await? {
            return Ok(ArchiveChange::ObjectMissing);
        }
    }

    // Of the other stores, only the one with the most recent upload is watched for new uploads.
    if let Some((other, next_record)) = &expected.other_log {
        let listed = archive.list_log_from(other, *next_record).await?;
        has_other_writer |= listed.iter().any(|object| expected.is_new(object));
    }

    match compare_own_log(context, store, &mut expected).await? {
        ArchiveChange::None if has_other_writer => Ok(ArchiveChange::OtherWriter),
        change => Ok(change),
    }
}

/// Checks the log objects that were uploaded under this store's name since the last verification.
///
/// This follows the chain of objects backward, from the last archived record to the last verified
/// object. If the chain is broken, an object is missing. If a new object is not part of the chain
/// and this store lacks its last record, another server uploaded it.
///
/// For example, suppose that `log_from` is 11, record 30 is the last archived one, and the listing
/// has objects with the records 11 to 20 and 21 to 30. `needed` then goes from 30 to 20 to 10,
/// which is before `log_from`. If the first object were lost, `needed` would stay at 20.
async fn compare_own_log(
    context: &ArchiverContext,
    store: &Arc<str>,
    expected: &mut ExpectedObjects,
) -> Result<ArchiveChange, ArchiveError> {
    // `needed` is the record that the next older object of the chain must contain.
    // Verifications start after `resume`, which sets `archived`.
    let mut needed = context.status.lock().archived.unwrap_or_default();
    let listed = context.archive.list_log_from(store, expected.log_from).await?;

    let mut change = ArchiveChange::None;
    let mut newest_start = None;
    for object in listed.iter().rev() {
        if object.covers(needed) {
            // The listing contains only log objects, which always have a predecessor.
            needed = object.before().unwrap_or_default();
            newest_start.get_or_insert(object.first());
        } else if expected.is_new(object) && !context.is_local(object.last) {
            change = ArchiveChange::OtherWriter;
        }
    }

    // An intact chain leads back to a record before the start of the listing.
    let is_chain_broken = needed.number >= expected.log_from;
    if is_chain_broken {
        return Ok(ArchiveChange::ObjectMissing);
    }

    // If another server has uploaded objects, do not advance `log_from`, so that later
    // verifications keep listing those objects until a scan has examined them.
    if change == ArchiveChange::None
        && let Some(newest_start) = newest_start
    {
        expected.log_from = newest_start;
    }
    Ok(change)
}

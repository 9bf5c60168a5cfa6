//! Handles the list of skipped log entries that an earlier version may have stored.

use kvstore_embedded::{ChangeFeed, replication::Replica};
use kvstore_storage::EngineError;
use kvstore_types::{DecodeError, encoding::Reader as _};

/// A data directory from an earlier version may list entries that were skipped because of a state
/// mismatch. Watchers must not see those entries as changes.
pub(super) fn hide_skipped_entries(
    replica: &dyn Replica,
    feed: &ChangeFeed,
) -> Result<(), EngineError> {
    let Some(skipped) = replica.meta("passed-over")? else { return Ok(()) };

    if let Some(end) = end_of_skipped_entries(&skipped)? {
        feed.invalidate_until(end);
    }
    Ok(())
}

/// Returns the record number of the last entry in an encoded list of log indexes, or `None` if the
/// list is empty. Indexes start at 0 and record numbers at 1, so the number is the index plus one.
fn end_of_skipped_entries(mut indexes: &[u8]) -> Result<Option<u64>, DecodeError> {
    let mut end = None;
    while !indexes.is_empty() {
        let index = indexes.take_varint()?;
        end = Some(index.checked_add(1).ok_or(DecodeError::OutOfRange)?);
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_list_of_skipped_entries_is_an_error() {
        assert_eq!(end_of_skipped_entries(&[]), Ok(None));
        assert_eq!(end_of_skipped_entries(&[0, 5]), Ok(Some(6)));
        assert!(end_of_skipped_entries(&[0, 5, 0x80]).is_err());
    }
}

//! The planned copy of one key, and how its outcome is counted in the report.

use kvstore_client::ClientError;
use kvstore_structures::CollectionHead;
use kvstore_transfer::NamedKey;
use kvstore_types::{CollectionKind, Entry, Key, MediaType};

use crate::{frontend::UndoFrontend, limits::PAGED_COPY_BYTES_MIN, report::UndoReport};

/// A request for one key has failed for a reason that would affect the other keys too.
#[derive(Debug, thiserror::Error)]
#[error("cannot copy {key:?}")]
pub struct KeyCopyError {
    pub key: Key,
    pub source: ClientError,
}

/// An entry of the source and its destination.
pub(crate) struct KeyCopy {
    pub(crate) entry: Entry,
    pub(crate) to: NamedKey,
    /// Whether the server had the destination when the page was compared.
    pub(crate) destination_exists: bool,
}

impl KeyCopy {
    /// Returns the value, which is empty in a dry run because that reads only the headers.
    pub(crate) fn value(&self) -> &[u8] {
        self.entry.value.as_deref().unwrap_or_default()
    }

    pub(crate) fn content_type(&self) -> Option<&str> {
        self.entry.media_type.as_ref().map(MediaType::as_str)
    }

    /// Returns whether the entry is a collection whose elements are stored outside the entry.
    pub(crate) fn is_paged_collection(&self) -> bool {
        self.paged_bytes().is_some()
    }

    /// Estimates the memory that copying the key can take.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        match self.paged_bytes() {
            Some(bytes) => bytes.max(PAGED_COPY_BYTES_MIN),
            None => self.entry.header.value_len,
        }
    }

    /// Returns the size of the elements, if they are stored outside the entry.
    fn paged_bytes(&self) -> Option<u64> {
        let kind = CollectionKind::of(self.entry.media_type.as_ref())?;
        CollectionHead::decode(kind, self.entry.value.as_ref()?).ok()?.paged_bytes()
    }

    pub(crate) fn count_as_copied(&self, report: &mut UndoReport) {
        report.copied += 1;
        if self.destination_exists {
            report.overwritten += 1;
        }
    }

    /// Counts a key whose value on the server stays in place.
    pub(crate) fn count_as_kept(&self, report: &mut UndoReport) {
        report.keep(&self.to.key, &self.entry);
    }

    /// Counts a key that the server rejected as kept or as failed.
    ///
    /// # Errors
    /// Returns the error if it would affect the other keys too, which ends the undo.
    pub(crate) fn count_as_rejected(
        &self,
        error: ClientError,
        report: &mut UndoReport,
        frontend: &dyn UndoFrontend,
    ) -> anyhow::Result<()> {
        if matches!(error, ClientError::ConditionFailed { .. }) {
            self.count_as_kept(report);
            return Ok(());
        }
        if concerns_some_keys(&error) {
            return Ok(report.fail(&self.to.key, &error.to_string(), frontend)?);
        }
        Err(KeyCopyError { key: self.to.key.clone(), source: error }.into())
    }
}

/// Returns whether individual items can cause the error, so that the others may succeed without
/// them. The statuses mean an invalid item, a failed precondition, and too much data.
pub(crate) const fn concerns_some_keys(error: &ClientError) -> bool {
    matches!(error.status(), Some(400 | 412 | 413))
}

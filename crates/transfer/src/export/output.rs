//! Publishes the output of a complete export, or saves an incomplete one so that it can be resumed.

use std::sync::Arc;

use kvstore_types::Key;

use super::{partial_file::PartialFile, state::ExportCheckpoint};

/// The output of an export that has stopped writing.
pub struct ExportOutput {
    pub(super) checkpoint: ExportCheckpoint,
    pub(super) partial_file: Option<Arc<PartialFile>>,
    /// Whether the export failed in a way that resuming cannot fix.
    pub(super) is_unresumable: bool,
    pub(super) changed_key: Option<Key>,
}

impl ExportOutput {
    /// Returns the number of entries written.
    pub const fn entries(&self) -> u64 {
        self.checkpoint.entries
    }

    /// Returns whether unreadable data has been left out.
    pub const fn has_skipped(&self) -> bool {
        self.checkpoint.has_skipped
    }

    /// Describes each kind of readable data that has been left out.
    pub fn losses(&self) -> impl Iterator<Item = &str> {
        self.checkpoint.losses.iter().map(String::as_str)
    }

    /// Returns a key that has changed during the export, if the output may match no single moment.
    pub const fn changed_key(&self) -> Option<&Key> {
        self.changed_key.as_ref()
    }

    /// Gives the partial file its final name.
    ///
    /// # Errors
    /// Fails if the file cannot be renamed.
    pub fn publish(&self) -> anyhow::Result<()> {
        self.partial_file.as_deref().map_or(Ok(()), PartialFile::publish)
    }

    /// Saves the state of an incomplete export, and returns a message that explains how to
    /// continue.
    pub fn suspend(&self) -> String {
        if self.is_unresumable {
            if let Some(partial_file) = &self.partial_file {
                partial_file.remove();
            }
            return "the export was abandoned".into();
        }

        handle_interruption(&self.checkpoint, self.partial_file.as_deref())
    }
}

/// Saves the progress of an interrupted export and returns a message that explains how to continue.
/// Removes the partial file if it contains no entries.
fn handle_interruption(
    checkpoint: &ExportCheckpoint,
    partial_file: Option<&PartialFile>,
) -> String {
    let entries = kvstore_text::entries(checkpoint.entries);
    let Some(partial_file) = partial_file else {
        return format!("the export stopped after {entries}; run it again");
    };

    // If saving fails, the saved checkpoint is an earlier one.
    let saved = partial_file.suspend(checkpoint);
    if saved.entries == 0 {
        partial_file.remove();
        return "the export stopped before writing any entries; run it again".into();
    }

    format!(
        "the export stopped after writing {} to {}; to continue, run the same command with \
         --resume (and without --force)",
        kvstore_text::entries(saved.entries),
        partial_file.path().display()
    )
}

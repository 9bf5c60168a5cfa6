//! Publishes the output of a complete export, or saves an incomplete one so that it can be resumed.

use std::sync::Arc;

use super::{partial_file::PartialFile, state::ExportCheckpoint};

/// The output of an export that has stopped writing.
pub struct ExportOutput {
    pub(super) checkpoint: ExportCheckpoint,
    pub(super) partial_file: Option<Arc<PartialFile>>,
    /// Whether the export failed in a way that resuming cannot fix.
    pub(super) is_unresumable: bool,
    /// Whether the export has read a snapshot, so that its partial file is of no use to another run.
    pub(super) is_snapshot: bool,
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
        let is_kept = !self.is_unresumable && !self.is_snapshot;
        if let Some(partial_file) = &self.partial_file {
            if is_kept {
                return handle_interruption(&self.checkpoint, partial_file);
            }
            partial_file.remove();
        }

        if self.is_unresumable {
            return "the export was abandoned".into();
        }
        let entries = kvstore_text::entries(self.checkpoint.entries);
        format!("the export stopped after {entries}; run it again")
    }
}

/// Saves the progress of an interrupted export and returns a message that explains how to continue.
/// Removes the partial file if it contains no entries.
fn handle_interruption(checkpoint: &ExportCheckpoint, partial_file: &PartialFile) -> String {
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

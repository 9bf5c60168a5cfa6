//! The interface through which an undo reaches the program that runs it.

use std::io;

use kvstore_client::ClientError;
use kvstore_transfer::ProgressReporter;
use kvstore_types::Key;

/// Shows the progress and the warnings of an undo to the user.
pub trait UndoFrontend {
    /// Starts reporting one pass over the selected keys, whose number is unknown.
    fn start_progress(&self) -> Box<dyn ProgressReporter>;

    /// Shows a warning.
    ///
    /// # Errors
    /// Fails if the warning cannot be shown, which ends the undo.
    fn warn(&self, warning: UndoWarning<'_>) -> io::Result<()>;
}

/// Something that the user must learn while an undo runs.
#[derive(Clone, Copy)]
pub enum UndoWarning<'a> {
    /// The undo is about to replace this many existing keys.
    Overwrites(u64),
    /// The full Redis name of this shortened key is not stored, so its copy is named after the key.
    UnknownName(&'a Key),
    /// The undo continues without this key.
    KeyFailed { key: &'a Key, reason: &'a str },
    /// The undo continues without this function library.
    LibraryFailed { name: &'a str, error: &'a ClientError },
    /// An error ends the undo after it has written some keys.
    Incomplete,
}

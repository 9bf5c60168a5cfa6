//! The options that decide what an undo may write.

/// How an undo treats the server.
#[derive(Clone, Copy)]
pub struct UndoMode {
    /// Whether existing keys and libraries are replaced instead of kept.
    pub overwrites: bool,
    /// Whether the undo only counts what it would write.
    pub is_dry_run: bool,
}

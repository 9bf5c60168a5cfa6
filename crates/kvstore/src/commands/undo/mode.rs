//! The options that decide what an undo may write.

/// How an undo treats the server.
#[derive(Clone, Copy)]
pub(super) struct UndoMode {
    /// Whether existing keys and libraries are replaced instead of kept.
    pub(super) overwrites: bool,
    /// Whether the undo only counts what it would write.
    pub(super) is_dry_run: bool,
}

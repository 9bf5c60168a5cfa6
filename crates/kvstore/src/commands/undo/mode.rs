//! The options that decide what an undo may write.

/// How an undo treats the server.
#[derive(Clone, Copy)]
pub(super) struct UndoMode {
    pub(super) overwrites: bool,
    pub(super) is_dry_run: bool,
}

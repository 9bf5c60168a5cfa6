//! Copies keys and function libraries from an earlier state of a store into a running server, for
//! `kvstore undo`. An undo deletes nothing, and it can be repeated after an interruption.
//!
//! The caller takes these steps:
//!
//! 1. It restores a backup or an archive into a temporary data directory, and opens that as a
//!    [`RestoredStore`].
//! 2. It chooses the keys and their new names with an [`UndoSelection`].
//! 3. It runs an [`Undo`], and shows its progress and warnings through an [`UndoFrontend`].
//! 4. It presents the [`UndoReport`], and closes the store.
//!
//! `copy.rs` reads the selected keys one page at a time, and `writer.rs` chooses how to write each
//! of them.

mod batch;
mod collections;
mod copy;
mod expired_fields;
mod field_ttls;
mod frontend;
mod key_copy;
mod libraries;
mod limits;
mod mode;
mod operation;
mod report;
mod restored_store;
mod selection;
mod writer;

pub use frontend::{UndoFrontend, UndoWarning};
pub use key_copy::KeyCopyError;
pub use libraries::LibraryReport;
pub use limits::UNDO_KEPT_KEYS_MAX;
pub use mode::UndoMode;
pub use operation::Undo;
pub use report::UndoReport;
pub use restored_store::RestoredStore;
pub use selection::UndoSelection;

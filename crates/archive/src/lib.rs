//! The continuous archive: a store's log and snapshots of its tables in object storage, from which any moment can be restored.
//!
//! ```text
//! kvstore-archive         left by the first start with the place; empty
//! files/<BLAKE3>          a file of the tables, once, by its content
//! <store>/log/...         records of one run (`log_object.rs`)
//! <store>/snapshots/...   the list of a snapshot's files (`snapshot_list.rs`)
//! <store>/gaps/...        records that were given up; empty
//! ```
//!
//! 1. A name says what is in its object (`object.rs`): a second write changes nothing, and two servers never collide. There is no lock.
//! 2. A snapshot exists once its list does, and the list is written last: after its files, and after the log up to it.
//! 3. From the oldest snapshot on, the log has no gap that is not marked.
//! 4. Nothing waits for the archive, except the first start with a place.
//! 5. Retention removes nothing that a moment in its window needs.
//!
//! It knows the traits `ObjectStore`, `ArchiveSource` and `RestoreSink`: no storage service, no engine, and not what a record holds.

mod archive;
mod archiver;
mod check;
mod error;
mod history;
mod limits;
mod log_object;
mod object;
mod restore;
mod retention;
mod seal;
mod selection;
mod snapshot_list;
mod span;
#[cfg(test)]
mod tests;

pub use archive::{Archive, is_archive};
pub use archiver::{Archiver, ArchiverOptions, admits};
pub use check::{CheckedArchive, check};
pub use error::ArchiveError;
pub use history::HistoryId;
pub use restore::{RestoreProgress, Restored, restore};
pub use selection::{Moment, Wanted};
pub use span::{Span, time_text};

//! Continuously archives a store's log and snapshots to object storage, so that the store can be
//! restored to any point in time.
//!
//! ```text
//! kvstore-archive         empty marker, written when the location is first used
//! files/<BLAKE3>          a storage engine file, deduplicated by content hash
//! files/<BLAKE3>.claim    a list of files that may be left without a snapshot (`claim.rs`)
//! <store>/log/...         log records from one writer incarnation (`log_object.rs`)
//! <store>/snapshots/...   the manifest of a snapshot (`manifest.rs`)
//! <store>/gaps/...        empty marker for records that were never archived
//! ```
//!
//! The archive maintains these invariants:
//!
//! 1. An object's name determines its content (`object.rs`). Writing an object twice is therefore
//!    harmless, two servers never conflict, and no lock is needed.
//! 2. A snapshot exists once its manifest exists. The manifest is written last, after the
//!    snapshot's files and after the log up to the snapshot.
//! 3. After the oldest snapshot, every gap in the log has a gap marker.
//! 4. The server never waits for the archive, except on the first startup with a given location.
//! 5. Retention never deletes an object that is needed to restore a point in time within the
//!    retention period.
//! 6. Retention only deletes objects that kvstore wrote. It deletes nothing while the archive
//!    contains writes that the server lacks.
//!
//! This crate depends only on the `ObjectStore`, `ArchiveSource` and `RestoreSink` traits. It is
//! independent of the object storage provider, the storage engine and the content of log records.

mod archive;
mod archiver;
mod check;
mod claim;
mod discard;
mod divergence;
mod error;
mod history;
mod limits;
mod log_object;
mod manifest;
mod merge;
mod object;
mod overview;
mod restorable_range;
mod restore;
mod retention;
mod scan;
mod seal;
mod selection;
mod shell;
#[cfg(test)]
mod tests;

pub use archive::{Archive, is_archive};
pub use archiver::{Archiver, ArchiverOptions, validate_location};
pub use check::{CheckedArchive, check};
pub use discard::DiscardPlan;
pub use divergence::{MissingWrites, writes_after};
pub use error::ArchiveError;
pub use history::HistoryId;
pub use overview::{HistoryOverview, overview};
pub use restorable_range::{RestorableRange, format_time};
pub use restore::{RestoreOutcome, RestoreProgress, restore};
pub use selection::{PointInTime, RestoreRequest};
pub use shell::shell_quote;

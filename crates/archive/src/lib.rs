//! Continuously archives a store's log and snapshots to object storage, so that the store can be
//! restored to any point in time.
//!
//! ```text
//! kvstore-archive         empty marker, written when the location is first used
//! files/<BLAKE3>          a storage engine file, deduplicated by content hash
//! files/<BLAKE3>.claim    marks files as kvstore's while no manifest lists them (`claim.rs`)
//! <store>/log/...         log records from one writer incarnation (`log_object.rs`)
//! <store>/snapshots/...   the manifest of a snapshot (`manifest.rs`)
//! <store>/gaps/...        empty marker for records that were never archived
//! ```
//!
//! # Concepts
//!
//! - A *store* is one kvstore database, on a single node or in a cluster. The *object store* is the
//!   bucket or local directory that holds the archive. A restore creates a new store, and the
//!   stores that it descends from are its *origins*.
//! - A *record* is one numbered entry in a store's log. Its *position* is the store's revision and
//!   timestamp after the record has been applied.
//! - A *log object* holds consecutive records. The setting `--archive-every` is their *upload
//!   interval*.
//! - An *incarnation* is one run of the log writer (`RecordId::incarnation`). In a cluster, the
//!   incarnation's ID combines the cluster's numeric ID and the Raft term.
//! - A *history* is one timeline of revisions, formed by a chain of incarnations
//!   (`history/mod.rs`). A *branch* is a history that shares its first records with another
//!   history. Restoring to an earlier point in time creates a branch and *abandons* the rest of the
//!   old history.
//! - A *snapshot* is a copy of the storage engine's files at one record. Its *manifest* lists those
//!   files. A *claim* lists files that kvstore uploaded but that may not be in any manifest.
//! - A *gap* is a range of records that were never archived, for example because the server purged
//!   them from its log during an outage of the object store. A *gap marker* is an empty object
//!   that names such a range.
//! - A *restorable range* is a part of a history in which every point in time can be restored. It
//!   starts at a snapshot and extends as far as the archived log is contiguous.
//! - A *scan* lists the whole archive and reads its manifests. *Retention* deletes the objects that
//!   are no longer needed. A *verification* uses a few cheap requests to compare the archive with
//!   the last scan.
//! - Times come from two clocks. *kvstore's clock* provides the timestamps of writes and snapshots.
//!   The *object store's clock* provides the upload time of each object. Either may be wrong.
//!
//! # Invariants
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
//! It is a separate crate so that `kvstore-storage` needs neither object storage nor compression.
//!
//! # Design decisions
//!
//! - The archive uses no lock, lease or conditional write, because some object stores do not
//!   support them. In addition, a test copy of a store could acquire the lock first and lock the
//!   production store out. If two servers write to one location, they create two histories
//!   (`divergence.rs`).
//! - Log objects are not segments of the write-ahead log, because a cluster has no such segments
//!   and a restore would have to rewrite all of their headers anyway.
//! - Record IDs are valid across stores, so the log of a restored store can be replayed on top of a
//!   snapshot of its origin. The restored store's writes are therefore protected even before its
//!   first snapshot is complete, which takes minutes for a large store.
//! - A gap marker is a separate object instead of a field in the next manifest, so it survives a
//!   restart or a leader change that happens before the next snapshot. `check` can thus always
//!   distinguish a gap from lost objects.
//! - A manifest is only written once the log up to its snapshot has been uploaded. Otherwise,
//!   losing the machine could leave the archive with a complete snapshot but without the records
//!   that precede it.
//! - A restore never silently returns less than was requested. After a gap or a corrupt object, it
//!   uses an older snapshot, or it fails and reports what `--at` can restore. It warns if the
//!   requested time is after the end of the archive. The reported lag (`behind_seconds`) includes
//!   the time spent waiting for a usable snapshot, so 0 means that a restore would contain every
//!   write.
//! - A history only counts as the newest if both clocks agree that it is. Upload times are not
//!   sufficient, because copying an archive gives all of its objects new upload times.
//! - If the archiver finds its bucket emptied, it uploads a new snapshot. If it finds a local
//!   directory completely empty, it reports an error instead, because the directory may be a mount
//!   point whose disk is not mounted.
//!
//! # Limits
//!
//! - Followers do not retain log for the archive. A leader change therefore leaves a gap if more
//!   log than `--changes-kept-mb` has accumulated during an outage of the object store.
//! - Copies of a store that keep the same incarnation are indistinguishable and need separate
//!   locations. This applies to a machine that was cloned with its memory, and to a copy of all
//!   disks of a cluster.
//! - Only log uploads count against the memory budget. A snapshot needs additional memory for its
//!   corruption check and for three upload parts of 8 MiB each. The corruption check of a scheduled
//!   backup does not count against the budget either.

mod archive;
mod archiver;
mod check;
mod claim;
mod clock_doubt;
mod deletion;
mod discard;
mod divergence;
mod download;
mod error;
mod history;
mod limits;
mod log_object;
mod manifest;
mod merge;
mod object;
mod object_set;
mod overview;
mod point_in_time;
mod restorable_range;
mod restore;
mod restore_plan;
mod restore_target;
mod retention;
mod scan;
mod seal;
mod selection;
mod shell;
#[cfg(test)]
mod tests;
mod time;

pub use archive::{ArchiveHandle, is_archive};
pub use archiver::{Archiver, ArchiverOptions, validate_location};
pub use check::{CheckedArchive, check};
pub use discard::DiscardPlan;
pub use divergence::{MissingWrites, writes_after};
pub use download::RestoreProgress;
pub use error::ArchiveError;
pub use history::HistoryId;
pub use overview::{HistoryOverview, overview};
pub use point_in_time::PointInTime;
pub use restorable_range::{RestorableRange, format_time};
pub use restore::{ArchiveRestoreOutcome, restore};
pub use selection::RestoreRequest;
pub use shell::shell_quote;

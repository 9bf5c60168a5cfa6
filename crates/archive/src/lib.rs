//! The continuous archive: a store's log and snapshots of its tables in object storage, from which
//! any moment can be restored.
//!
//! ```text
//! kvstore-archive         left by the first start with the place; empty
//! files/<BLAKE3>          a file of the tables, once, by its content
//! files/<BLAKE3>.claim    the names of files that a server may leave without a snapshot (`claim.rs`)
//! <store>/log/...         records of one run (`log_object.rs`)
//! <store>/snapshots/...   the list of a snapshot's files (`manifest.rs`)
//! <store>/gaps/...        records that were given up; empty
//! ```
//!
//! 1. A name says what is in its object (`object.rs`): a second write changes nothing, and two
//!    servers never collide. There is no lock.
//! 2. A snapshot exists once its list does, and the list is written last: after its files, and
//!    after the log up to it.
//! 3. From the oldest snapshot on, the log has no gap that is not marked.
//! 4. Nothing waits for the archive, except the first start with a place.
//! 5. Retention removes nothing that a moment in its window needs.
//! 6. Retention deletes only objects that kvstore wrote, and nothing at all while the archive has
//!    writes that the server lacks.
//!
//! It knows the traits `ObjectStore`, `ArchiveSource` and `RestoreSink`: no storage service, no
//! engine, and not what a record holds.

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

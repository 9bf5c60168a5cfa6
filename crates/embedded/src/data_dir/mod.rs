//! Manages the data directory: its lock, its identity, its current database, and restores into it.
//! `data_directory.rs` describes the file layout.

mod current;
pub(crate) mod data_directory;
pub(crate) mod format_1_mark;
mod from_backup;
pub(crate) mod identity;
mod lock;
pub(crate) mod open_errors;
mod unwritten;

pub(crate) use self::from_backup::{RestoreDestination, contains_store};
pub use self::{
    from_backup::RestoredStore,
    identity::{TokenPolicy, new_id},
};

/// The subdirectory of the data directory that contains the Raft log.
pub const RAFT_DIR: &str = "raft";

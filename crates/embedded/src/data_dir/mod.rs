//! The data directory: its lock, its identity, the current database, and restoring into it. `data_directory.rs` lists its files.

mod current;
pub(crate) mod data_directory;
pub(crate) mod format_1_mark;
mod from_backup;
pub(crate) mod identity;
mod lock;
pub(crate) mod open_errors;
mod unwritten;

pub(crate) use self::from_backup::{RestoreTarget, contains_store};
pub use self::{
    from_backup::RestoredStore,
    identity::{TokenPolicy, new_id},
};

/// The folder of a cluster's log in a data directory.
pub const RAFT_DIR: &str = "raft";

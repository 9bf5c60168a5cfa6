//! Manages the data directory: its lock, its identity and its current database.
//! `data_directory.rs` describes the file layout.

pub(crate) mod current;
pub(crate) mod data_directory;
pub(crate) mod format;
pub(crate) mod gitignore;
pub(crate) mod identity;
pub(crate) mod lineage;
pub(crate) mod lock;
pub(crate) mod open_errors;

pub use self::{
    identity::{foreign_files, new_id},
    lineage::TokenPolicy,
};

/// The subdirectory of the data directory that contains the Raft log.
pub const RAFT_DIR: &str = "raft";

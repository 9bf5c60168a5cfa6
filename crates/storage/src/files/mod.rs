//! Creates, protects, checks and removes the directories that hold a store's data or its backups.

pub(crate) mod cleanup;
pub(crate) mod dir_entries;
pub mod permissions;
pub(crate) mod private_dir;

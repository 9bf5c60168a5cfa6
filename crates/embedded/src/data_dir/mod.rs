//! The data directory: its lock, its identity, the current database, and restoring into it. `data_directory.rs` lists its files.

mod current;
pub(crate) mod data_directory;
mod from_backup;
pub(crate) mod identity;
mod lock;
mod unwritten;

pub(crate) use self::{data_directory::identify, from_backup::Restoring, identity::new_id};

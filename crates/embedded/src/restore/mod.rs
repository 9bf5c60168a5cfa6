//! Builds a data directory from a backup or an archive.

mod archive_replay;
pub(crate) mod deletion_filter;
pub(crate) mod from_archive;
pub(crate) mod from_backup;
mod unwritten;

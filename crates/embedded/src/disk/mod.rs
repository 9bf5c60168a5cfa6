//! The disk below the store: free space, room that is kept for a start, what its file system does, small files.

pub(crate) mod file_system;
pub(crate) mod free_space;
pub(crate) mod full_disk;
pub(crate) mod reserve;
pub(crate) mod small_files;

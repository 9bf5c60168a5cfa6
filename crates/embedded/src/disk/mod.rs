//! Disk utilities: free space monitoring, the space reserve, file system capabilities, and atomic
//! writes of small files.

pub(crate) mod cache_plan;
pub(crate) mod file_system;
pub(crate) mod free_space;
pub(crate) mod full_disk;
mod refresh_timer;
pub(crate) mod reserve;
pub(crate) mod small_files;
pub(crate) mod usage;

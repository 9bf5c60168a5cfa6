//! Tests how a running server reports corrupt data and failing disks.

mod bad_disk;
mod large_value;
mod missing_files;

//! Error messages for files that the user named.

use std::path::Path;

/// A file can't be read.
pub fn read_error_message(path: &Path) -> String {
    format!("can't read {}; name a file that is there and that you may read", path.display())
}

/// A file can't be written.
pub fn write_error_message(path: &Path) -> String {
    format!(
        "can't write {}; name a file in a directory that is there and that you may write",
        path.display()
    )
}

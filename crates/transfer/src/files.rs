//! Error messages for files that the user specified.

use std::path::Path;

pub fn read_error_message(path: &Path) -> String {
    format!("cannot read {}; check that the file exists and is readable", path.display())
}

pub fn write_error_message(path: &Path) -> String {
    format!("cannot write {}; check that its directory exists and is writable", path.display())
}

/// Returns whether a Redis URL was given where a file is expected.
pub(crate) fn is_redis_url(file: &Path) -> bool {
    file.starts_with("redis:") || file.starts_with("rediss:")
}

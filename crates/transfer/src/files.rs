//! Error messages for files that the user specified.

use std::path::Path;

pub fn read_error_message(path: &Path) -> String {
    format!("cannot read {}; check that the file exists and is readable", path.display())
}

pub fn write_error_message(path: &Path) -> String {
    format!("cannot write {}; check that its directory exists and is writable", path.display())
}

//! Restricts access to directories that contain a store's data.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::Path,
};

use crate::files::cleanup::creating_directories;

/// The permission bits for users other than the owner and the group.
const OTHERS: u32 = 0o007;
/// The bits of a mode that are permissions, as opposed to the file type.
const PERMISSION_BITS: u32 = 0o7777;

/// Creates a directory and any missing parents with access for the owner only. Existing directories
/// are left unchanged.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    creating_directories(|| DirBuilder::new().recursive(true).mode(0o700).create(dir))
}

/// Removes the permissions of other users from an existing directory. Group permissions are kept,
/// because they were probably set deliberately.
pub fn remove_world_access(dir: &Path) {
    let Ok(found) = fs::metadata(dir) else { return };
    let mode = found.permissions().mode() & PERMISSION_BITS;
    if mode & OTHERS == 0 {
        return;
    }

    let path = dir.display();
    let was = format!("{mode:04o}");
    match fs::set_permissions(dir, Permissions::from_mode(mode & !OTHERS)) {
        Ok(()) => {
            tracing::warn!(%path, was, "the data directory was accessible to all users of this \
                machine; access is now restricted to its owner and group")
        }
        Err(error) => {
            tracing::warn!(%path, was, %error, "the data directory is accessible to all users of \
                this machine; restrict it with chmod o-rwx")
        }
    }
}

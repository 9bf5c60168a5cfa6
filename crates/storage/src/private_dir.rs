//! Directories for their owner alone: they hold all that a store does.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::Path,
};

/// What every user has who is neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// Makes a directory, and those above it that are missing. One that is there already stays as it is.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Takes the rights of all other users away from a directory that is there already. Those of its group stay: somebody chose them.
pub fn remove_world_access(dir: &Path) {
    let Ok(found) = fs::metadata(dir) else { return };
    let mode = found.permissions().mode() & 0o7777;
    if mode & OTHERS == 0 {
        return;
    }
    let (path, was) = (dir.display(), format!("{mode:04o}"));
    match fs::set_permissions(dir, Permissions::from_mode(mode & !OTHERS)) {
        Ok(()) => {
            tracing::warn!(%path, was, "every user of this machine had access to the data directory; only its owner and group have now")
        }
        Err(error) => {
            tracing::warn!(%path, was, %error, "every user of this machine has access to the data directory; take it away with chmod o-rwx")
        }
    }
}

//! Checks the permissions of stored files, so that an inaccessible file is not mistaken for a
//! missing or corrupt one.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Access, AtFlags, CWD, accessat},
    io::Errno,
    process::geteuid,
};

use crate::error::OpenError;

const ROOT_UID: u32 = 0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessPurpose {
    Read,
    /// The server creates and replaces files, so it also needs write access to directories.
    Serve,
}

/// Fails if this process lacks access to `root`, or to one of the entries in `names` or anything
/// below them. Missing entries are ignored.
pub fn check(
    root: &Path,
    names: impl IntoIterator<Item = impl AsRef<Path>>,
    purpose: AccessPurpose,
) -> Result<(), OpenError> {
    if fs::metadata(root).is_err() {
        // The code that creates or opens the directory reports this error.
        return Ok(());
    }

    if is_denied(root, purpose) {
        return Err(permission_error(root, root.to_owned()));
    }
    for name in names {
        if let Some(file) = find_denied(&root.join(name), purpose) {
            return Err(permission_error(root, file));
        }
    }
    Ok(())
}

fn find_denied(path: &Path, purpose: AccessPurpose) -> Option<PathBuf> {
    if is_denied(path, purpose) {
        return Some(path.to_owned());
    }
    if !path.is_dir() {
        return None;
    }

    // Other listing errors are reported by the code that needs the directory.
    let files = fs::read_dir(path).ok()?;
    files.flatten().find_map(|file| find_denied(&file.path(), purpose))
}

fn is_denied(path: &Path, purpose: AccessPurpose) -> bool {
    let directory_access = match purpose {
        AccessPurpose::Read => Access::READ_OK | Access::EXEC_OK,
        AccessPurpose::Serve => Access::READ_OK | Access::EXEC_OK | Access::WRITE_OK,
    };
    let access = if path.is_dir() { directory_access } else { Access::READ_OK };
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(Errno::ACCESS)
}

/// If this process runs as root and the directory belongs to another user, transfers ownership of
/// its contents to that user, who could otherwise not use them.
pub fn chown_to_dir_owner(root: &Path) -> io::Result<()> {
    let owner = fs::metadata(root)?;
    let needs_transfer = geteuid().is_root() && owner.uid() != ROOT_UID;
    if needs_transfer { chown_recursively(root, &owner) } else { Ok(()) }
}

fn chown_recursively(dir: &Path, owner: &fs::Metadata) -> io::Result<()> {
    for file in fs::read_dir(dir)? {
        let file = file?;
        lchown(file.path(), Some(owner.uid()), Some(owner.gid()))?;
        if file.file_type()?.is_dir() {
            chown_recursively(&file.path(), owner)?;
        }
    }
    Ok(())
}

/// Builds the error for a file or directory that this process is not permitted to access.
pub fn permission_error(root: &Path, file: PathBuf) -> OpenError {
    let owner = fs::metadata(&file).map_or(ROOT_UID, |metadata| metadata.uid());
    let user = geteuid().as_raw();
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();

    OpenError::NotPermitted {
        file,
        owner: display_name(&users, owner),
        user: display_name(&users, user),
        remedy: remedy(&users, root, owner, user),
    }
}

/// Suggests a command that gives the current user access to the files. It never suggests running
/// the server as root.
fn remedy(users: &str, root: &Path, owner: u32, user: u32) -> String {
    let dir = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
    let dir = dir.display();
    if owner == user {
        return format!("run chmod -R u+rwX '{dir}'");
    }

    // The `name:` syntax also sets the group to the user's login group, but does not work with a
    // numeric ID.
    let new_owner =
        user_name(users, user).map_or_else(|| user.to_string(), |name| format!("{name}:"));
    let command = format!("run as root: chown -R {new_owner} '{dir}'");
    if owner == ROOT_UID {
        command
    } else {
        format!("run this as {}, or {command}", display_name(users, owner))
    }
}

fn display_name(users: &str, id: u32) -> String {
    user_name(users, id).map_or_else(|| format!("user {id}"), str::to_owned)
}

/// Looks up a user name in the contents of `/etc/passwd`.
fn user_name(users: &str, id: u32) -> Option<&str> {
    let id = id.to_string();
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let _password = fields.next()?;
        let line_id = fields.next()?;
        (line_id == id).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_gives_the_server_user_access_to_the_files() {
        let users = "root:x:0:0:root:/root:/bin/bash\nkvstore:x:998:997::/var/lib/kvstore:/usr/sbin/nologin\n";
        for (owner, user, expected) in [
            (0, 998, "run as root: chown -R kvstore: '/data'"),
            (0, 10_001, "run as root: chown -R 10001 '/data'"),
            (998, 10_001, "run this as kvstore, or run as root: chown -R 10001 '/data'"),
            (10_002, 998, "run this as user 10002, or run as root: chown -R kvstore: '/data'"),
            (998, 998, "run chmod -R u+rwX '/data'"),
        ] {
            assert_eq!(remedy(users, Path::new("/data"), owner, user), expected, "{owner}, {user}");
        }
    }
}

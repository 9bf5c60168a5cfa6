//! Permissions of stored files. One that this process may not read is told from one that is missing or damaged.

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Read,
    /// Files are replaced and made, so their directories are written to.
    Serve,
}

/// Refuses a directory of which this process may not use a part. `names`: what is looked at in it, with all below; what is not there is
/// not looked at.
pub fn check(
    root: &Path,
    names: impl IntoIterator<Item = impl AsRef<Path>>,
    purpose: Purpose,
) -> Result<(), OpenError> {
    if fs::metadata(root).is_err() {
        // Whoever makes or opens it tells why.
        return Ok(());
    }
    let refused = if is_refused(root, purpose) {
        Some(root.to_owned())
    } else {
        names.into_iter().find_map(|name| first_refused(&root.join(name), purpose))
    };
    refused.map_or(Ok(()), |file| Err(refusal(root, file)))
}

fn first_refused(path: &Path, purpose: Purpose) -> Option<PathBuf> {
    if is_refused(path, purpose) {
        return Some(path.to_owned());
    }
    // What can't be listed for another reason is told by those who need it.
    let files = path.is_dir().then(|| fs::read_dir(path).ok())??;
    files.flatten().find_map(|file| first_refused(&file.path(), purpose))
}

fn is_refused(path: &Path, purpose: Purpose) -> bool {
    let access = match (path.is_dir(), purpose) {
        (false, _) => Access::READ_OK,
        (true, Purpose::Read) => Access::READ_OK | Access::EXEC_OK,
        (true, Purpose::Serve) => Access::READ_OK | Access::EXEC_OK | Access::WRITE_OK,
    };
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(Errno::ACCESS)
}

/// Gives what root made in a directory of another user to that user, who could not use it otherwise.
pub fn give_to_owner(root: &Path) -> io::Result<()> {
    let owner = fs::metadata(root)?;
    if !geteuid().is_root() || owner.uid() == 0 { Ok(()) } else { give(root, &owner) }
}

fn give(dir: &Path, owner: &fs::Metadata) -> io::Result<()> {
    for file in fs::read_dir(dir)? {
        let file = file?;
        lchown(file.path(), Some(owner.uid()), Some(owner.gid()))?;
        if file.file_type()?.is_dir() {
            give(&file.path(), owner)?;
        }
    }
    Ok(())
}

/// What to say of a file or directory that the system does not let this process use.
pub fn refusal(root: &Path, file: PathBuf) -> OpenError {
    let (owner, user) =
        (fs::metadata(&file).map_or(0, |metadata| metadata.uid()), geteuid().as_raw());
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    OpenError::NotPermitted {
        file,
        owner: name(&users, owner),
        user: name(&users, user),
        cure: cure(&users, root, owner, user),
    }
}

/// The command that gives the files to the one who needs them. Nobody is advised to serve as root.
fn cure(users: &str, root: &Path, owner: u32, user: u32) -> String {
    let shown = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
    let shown = shown.display();
    if owner == user {
        return format!("run chmod -R u+rwX '{shown}'");
    }
    // `name:` stands for the group of that user too, and needs a name.
    let taker = login(users, user).map_or_else(|| user.to_string(), |name| format!("{name}:"));
    let command = format!("run as root: chown -R {taker} '{shown}'");
    if owner == 0 { command } else { format!("run this as {}, or {command}", name(users, owner)) }
}

fn name(users: &str, id: u32) -> String {
    login(users, id).map_or_else(|| format!("user {id}"), str::to_owned)
}

/// The name of a user in the text of `/etc/passwd`.
fn login(users: &str, id: u32) -> Option<&str> {
    let id = id.to_string();
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == id).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cure_gives_the_files_to_the_user_who_serves() {
        let users = "root:x:0:0:root:/root:/bin/bash\nkvstore:x:998:997::/var/lib/kvstore:/usr/sbin/nologin\n";
        for (owner, user, expected) in [
            (0, 998, "run as root: chown -R kvstore: '/data'"),
            (0, 10_001, "run as root: chown -R 10001 '/data'"),
            (998, 10_001, "run this as kvstore, or run as root: chown -R 10001 '/data'"),
            (10_002, 998, "run this as user 10002, or run as root: chown -R kvstore: '/data'"),
            (998, 998, "run chmod -R u+rwX '/data'"),
        ] {
            assert_eq!(cure(users, Path::new("/data"), owner, user), expected, "{owner}, {user}");
        }
    }
}

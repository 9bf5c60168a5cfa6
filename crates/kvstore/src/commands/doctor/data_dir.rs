//! Checks the data directory's owner, that it is writable, and that it contains a store that this
//! version can read.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use kvstore_embedded::identify;
use kvstore_storage::OpenError;
use rustix::{
    fs::{Access, AtFlags, CWD, accessat, statfs},
    process::geteuid,
};

use super::{diagnosis::Diagnosis, proc};

const CHECK: &str = "data";

/// `is_serving` means that a kvstore server responds at the configured address, in which case the
/// directory is expected to be locked.
pub(super) fn diagnose(dir: &Path, is_serving: bool) -> Diagnosis {
    let path = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let path = path.display();

    let metadata = match fs::metadata(dir) {
        Ok(metadata) => metadata,
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            return diagnose_missing(dir);
        }
        Err(error) => {
            return Diagnosis::problem(
                CHECK,
                format!("cannot access {path}: {error}"),
                "choose another directory with --data-dir",
            );
        }
    };
    if !metadata.is_dir() {
        return Diagnosis::problem(
            CHECK,
            format!("{path} is not a directory"),
            "choose another directory with --data-dir",
        );
    }

    if let Err(error) = writable(dir) {
        let (owner, uid) = (metadata.uid(), geteuid().as_raw());
        let detail =
            format!("{path} can't be written by user {uid}: {error}; it belongs to user {owner}");
        return Diagnosis::problem(
            CHECK,
            detail,
            format!("run the server as user {owner}, or chown the directory to {uid}"),
        );
    }
    match identify(dir) {
        Ok(identity) => {
            Diagnosis::ok(CHECK, format!("{path} holds the store {identity} and is writable"))
        }
        Err(OpenError::InUse(_)) => {
            let holder = proc::holder_of_lock(&dir.join("LOCK"))
                .map_or("another process".to_owned(), |process| process.to_string());
            if is_serving {
                Diagnosis::ok(CHECK, format!("{path} is in use by {holder}"))
            } else {
                let detail = format!(
                    "{path} is in use by {holder}, but no server responds at the listen address"
                );
                Diagnosis::problem(
                    CHECK,
                    detail,
                    "stop that process, or choose another directory with --data-dir",
                )
            }
        }
        Err(OpenError::NotPermitted { file, owner, user, remedy: advice }) => Diagnosis::problem(
            CHECK,
            format!(
                "{} can't be used: it belongs to {owner}, but this command runs as {user}",
                file.display()
            ),
            advice,
        ),
        Err(OpenError::NotADataDir { .. }) if is_empty(dir) => {
            Diagnosis::ok(CHECK, format!("{path} is empty and is writable"))
        }
        Err(error @ OpenError::NotADataDir { .. }) => {
            Diagnosis::problem(CHECK, error.to_string(), "use a separate directory for the store")
        }
        Err(error @ OpenError::Newer { .. }) => {
            Diagnosis::problem(CHECK, error.to_string(), "use a newer kvstore")
        }
        Err(error) => {
            Diagnosis::problem(CHECK, error.to_string(), "choose another directory with --data-dir")
        }
    }
}

fn diagnose_missing(dir: &Path) -> Diagnosis {
    let path = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let parent = nearest_existing(&path);

    match writable(parent).and_then(|()| reject_pseudo_file_system(parent)) {
        Ok(()) => Diagnosis::ok(
            CHECK,
            format!("{} does not exist yet and can be created", path.display()),
        ),
        Err(error) => {
            let detail = format!(
                "{} does not exist and cannot be created in {}: {error}",
                path.display(),
                parent.display()
            );
            Diagnosis::problem(
                CHECK,
                detail,
                "create the directory yourself, or choose another with --data-dir",
            )
        }
    }
}

/// Returns the path if it exists, or else its nearest existing ancestor.
pub(super) fn nearest_existing(path: &Path) -> &Path {
    path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new("/"))
}

fn writable(dir: &Path) -> io::Result<()> {
    if !dir.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(accessat(CWD, dir, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?)
}

/// The `statfs(2)` magic numbers of kernel pseudo file systems: proc, sysfs, cgroup, cgroup2,
/// debugfs, tracefs, securityfs, configfs, devpts and bpf. They may appear writable to root, but
/// they cannot contain a data directory.
const PSEUDO_FILE_SYSTEMS: &[u64] = &[
    0x9fa0,
    0x6265_6572,
    0x0027_e0eb,
    0x6367_7270,
    0x6462_6720,
    0x7472_6163,
    0x7363_6673,
    0x6265_6570,
    0x1cd1,
    0xcafe_4a11,
];

fn reject_pseudo_file_system(dir: &Path) -> io::Result<()> {
    if PSEUDO_FILE_SYSTEMS.contains(&(statfs(dir)?.f_type as u64 & 0xffff_ffff)) {
        return Err(io::Error::other("a pseudo file system cannot store files"));
    }
    Ok(())
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|files| {
        files.flatten().all(|file| {
            ["LOCK", "IDENTITY.new", "lost+found"]
                .iter()
                .any(|expected| file.file_name() == *expected)
        })
    })
}

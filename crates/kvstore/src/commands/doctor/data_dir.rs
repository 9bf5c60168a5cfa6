//! Checks the data directory's owner, that it is writable, and that it contains a store that this
//! version can read.

use std::{fmt::Display, fs, io, os::unix::fs::MetadataExt, path::Path};

use kvstore_embedded::identify;
use kvstore_storage::OpenError;
use rustix::{
    fs::{Access, AtFlags, CWD, accessat, statfs},
    process::geteuid,
};

use super::{diagnosis::Diagnosis, proc};

const CHECK: &str = "data";
const CHOOSE_ANOTHER: &str = "choose another directory with --data-dir";

/// `is_serving` means that a kvstore server responds at the configured address, in which case the
/// directory is expected to be locked.
pub(super) fn diagnose(dir: &Path, is_serving: bool) -> Diagnosis {
    let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let path = absolute.display();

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
                CHOOSE_ANOTHER,
            );
        }
    };
    if !metadata.is_dir() {
        return Diagnosis::problem(CHECK, format!("{path} is not a directory"), CHOOSE_ANOTHER);
    }

    if let Err(error) = check_writable(dir) {
        let owner = metadata.uid();
        let uid = geteuid().as_raw();
        let detail =
            format!("{path} can't be written by user {uid}: {error}; it belongs to user {owner}");
        let advice = format!("run the server as user {owner}, or chown the directory to {uid}");
        return Diagnosis::problem(CHECK, detail, advice);
    }

    diagnose_contents(dir, &path, is_serving)
}

/// Checks the contents of a writable directory. `path` is its name in messages.
fn diagnose_contents(dir: &Path, path: &impl Display, is_serving: bool) -> Diagnosis {
    match identify(dir) {
        Ok(identity) => {
            Diagnosis::ok(CHECK, format!("{path} holds the store {identity} and is writable"))
        }
        Err(OpenError::InUse(_)) => diagnose_locked(dir, path, is_serving),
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
        Err(error) => Diagnosis::problem(CHECK, error.to_string(), CHOOSE_ANOTHER),
    }
}

fn diagnose_locked(dir: &Path, path: &impl Display, is_serving: bool) -> Diagnosis {
    let holder = proc::holder_of_lock(&dir.join("LOCK"))
        .map_or("another process".to_owned(), |process| process.to_string());
    if is_serving {
        return Diagnosis::ok(CHECK, format!("{path} is in use by {holder}"));
    }

    let detail =
        format!("{path} is in use by {holder}, but no server responds at the listen address");
    let advice = "stop that process, or choose another directory with --data-dir";
    Diagnosis::problem(CHECK, detail, advice)
}

fn diagnose_missing(dir: &Path) -> Diagnosis {
    let path = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let parent = nearest_existing(&path);

    match check_writable(parent).and_then(|()| reject_pseudo_file_system(parent)) {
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

/// Fails unless the effective user may create files in `dir`.
fn check_writable(dir: &Path) -> io::Result<()> {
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
    if PSEUDO_FILE_SYSTEMS.contains(&file_system_magic(dir)?) {
        return Err(io::Error::other("a pseudo file system cannot store files"));
    }
    Ok(())
}

/// Returns the `statfs(2)` magic number of the file system that contains `dir`.
pub(super) fn file_system_magic(dir: &Path) -> rustix::io::Result<u64> {
    // Magic numbers have 32 bits. The mask undoes the sign extension on platforms where `f_type`
    // is a signed 32-bit integer.
    Ok(statfs(dir)?.f_type as u64 & 0xffff_ffff)
}

/// Ignores the files that an unfinished first startup or the file system itself creates.
fn is_empty(dir: &Path) -> bool {
    matches!(kvstore_embedded::foreign_files(dir), Ok(None))
}

//! The blocking file operations of the directory object store, and their error messages.

use std::{
    fs::{self, DirBuilder, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path as FilePath, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use object_store::{Error, ObjectMeta, PutPayload, Result, path::Path};
use tempfile::{NamedTempFile, TempPath};

use crate::{
    failure::{StorageErrorKind, StorageFailure},
    location::LocationError,
};

/// The directory for unfinished uploads. Listings omit it, like every name that starts with a dot.
const STAGING: &str = ".uploads";
/// An upload that has not grown for this long is considered abandoned.
const STAGED_AGE_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct ObjectFiles {
    root: PathBuf,
    /// Whether the root has ever contained anything. If so, an empty root means that its volume is
    /// not mounted.
    was_used: AtomicBool,
}

impl ObjectFiles {
    pub(super) fn open(root: &FilePath) -> Result<Self, LocationError> {
        let root = std::path::absolute(root).map_err(|error| {
            LocationError::new(format!("cannot resolve {}: {error}", root.display()))
        })?;
        Ok(Self { root, was_used: false.into() })
    }

    pub(super) fn root(&self) -> &FilePath {
        &self.root
    }

    /// Creates a temporary file that only its owner can read.
    pub(super) fn stage(&self) -> Result<(File, TempPath)> {
        if self.was_used.load(Ordering::Relaxed)
            && fs::read_dir(&self.root).is_ok_and(|mut entries| entries.next().is_none())
        {
            let message = format!(
                "{} is empty, although this store has archived to it before; mount the volume",
                self.root.display()
            );
            return Err(StorageFailure::unreachable(message).into());
        }

        let dir = self.root.join(STAGING);
        let staged = create_dir_if_missing(&dir).and_then(|()| NamedTempFile::new_in(&dir));
        let (file, path) = staged.map_err(|error| self.failure("write to", &error))?.into_parts();
        self.record_used();

        // If this cleanup fails, the next upload retries it.
        let _ = remove_abandoned(&dir, &file);
        Ok((file, path))
    }

    pub(super) fn write(&self, file: &File, mut offset: u64, payload: &PutPayload) -> Result<()> {
        for chunk in payload {
            file.write_all_at(chunk, offset).map_err(|error| self.failure("write to", &error))?;
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    /// Durably renames a staged file to its object name.
    pub(super) fn publish(&self, file: &File, staged: TempPath, location: &Path) -> Result<()> {
        rename_durably(file, staged, &self.path(location), &self.root)
            .map_err(|error| self.failure("write to", &error))
    }

    pub(super) fn open_object(&self, location: Path) -> Result<(File, ObjectMeta)> {
        let path = self.path(&location);
        match open_regular_file(&path, &location) {
            Ok(opened) => Ok(opened),
            Err(error) if self.is_missing_object(&error) => {
                let source =
                    StorageFailure::misconfigured(format!("{} is missing", path.display())).into();
                Err(Error::NotFound { path: location.to_string(), source })
            }
            Err(error) => Err(self.failure("read", &error)),
        }
    }

    /// Deletes an object. As in S3, deleting a missing object succeeds. Each deletion is synced, so
    /// deletions become durable in order.
    pub(super) fn delete(&self, location: &Path) -> Result<()> {
        let path = self.path(location);
        let dir = path.parent().unwrap_or(&self.root);
        let deleted = fs::remove_file(&path).and_then(|()| sync_directory(dir));

        match deleted {
            Ok(()) => Ok(()),
            Err(error) if self.is_missing_object(&error) => Ok(()),
            Err(error) => Err(self.failure("delete from", &error)),
        }
    }

    pub(super) fn failure(&self, action: &str, error: &io::Error) -> Error {
        let root = self.root.display();
        let (kind, message) = match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory if !self.root.is_dir() => (
                StorageErrorKind::Misconfigured,
                format!(
                    "the directory {root} does not exist; create or mount it, or correct its name"
                ),
            ),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => (
                StorageErrorKind::Unreachable,
                format!("{root} is full; free some space there, or shorten --archive-keep"),
            ),
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                (StorageErrorKind::Misconfigured, format!("cannot {action} {root}: {error}"))
            }
            _ => (StorageErrorKind::Unreachable, format!("cannot {action} {root}: {error}")),
        };
        StorageFailure { kind, message }.into()
    }

    pub(super) fn record_used(&self) {
        self.was_used.store(true, Ordering::Relaxed);
    }

    pub(super) fn path(&self, location: &Path) -> PathBuf {
        self.root.join(location.as_ref())
    }

    /// Returns whether an error means that only the object is missing, and not the whole root.
    pub(super) fn is_missing_object(&self, error: &io::Error) -> bool {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) && self.root.is_dir()
    }
}

/// Syncs a staged file, renames it to `path` and syncs every directory from its parent up to
/// `root`.
fn rename_durably(
    file: &File,
    staged: TempPath,
    path: &FilePath,
    root: &FilePath,
) -> io::Result<()> {
    file.sync_all()?;

    // For the path `ROOT/a/b/object`, these are `ROOT/a/b` and `ROOT/a`.
    let parent = path.parent().unwrap_or(root);
    let subdirs: Vec<_> = parent.ancestors().take_while(|dir| *dir != root).collect();

    // Create the outermost directory first. Never create the root, which may have been unmounted.
    for dir in subdirs.iter().rev() {
        create_dir_if_missing(dir)?;
    }
    staged.persist(path)?;

    for dir in subdirs {
        sync_directory(dir)?;
    }
    sync_directory(root)
}

fn sync_directory(dir: &FilePath) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Opens the file of an object. Anything other than a regular file counts as not found.
fn open_regular_file(path: &FilePath, location: &Path) -> io::Result<(File, ObjectMeta)> {
    // Check the file type first, because opening a named pipe would block.
    if !fs::metadata(path)?.is_file() {
        return Err(ErrorKind::NotFound.into());
    }

    let file = File::open(path)?;
    let meta = object_meta(location.clone(), &file.metadata()?)?;
    Ok((file, meta))
}

pub(super) fn object_meta(location: Path, metadata: &Metadata) -> io::Result<ObjectMeta> {
    Ok(ObjectMeta {
        location,
        last_modified: metadata.modified()?.into(),
        size: metadata.len(),
        e_tag: None,
        version: None,
    })
}

fn create_dir_if_missing(path: &FilePath) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

/// Deletes abandoned uploads. Their age is measured against a newly created file, so that a network
/// share's own clock is used.
fn remove_abandoned(dir: &FilePath, new: &File) -> io::Result<()> {
    let now = new.metadata()?.modified()?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let modified = entry.metadata()?.modified()?;
        if now.duration_since(modified).is_ok_and(|age| age > STAGED_AGE_MAX) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

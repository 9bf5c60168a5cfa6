//! The blocking file operations of the directory object store, and their error messages.

use std::{
    fs::{self, DirBuilder, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path as FilePath, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use object_store::{Error, Extensions, ListResult, ObjectMeta, PutPayload, Result, path::Path};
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
        self.was_used.store(true, Ordering::Relaxed);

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
            Err(error) if !self.is_missing_object(&error) => {
                Err(self.failure("delete from", &error))
            }
            _ => Ok(()),
        }
    }

    /// Returns the objects under `prefix` whose names sort after `offset`, sorted by name.
    pub(super) fn list(&self, prefix: &Path, offset: &Path) -> Result<Vec<ObjectMeta>> {
        let mut objects = Vec::new();
        let mut dirs = vec![prefix.clone()];
        while let Some(dir) = dirs.pop() {
            let level = self.read_directory(&dir, offset)?;
            objects.extend(level.objects);
            dirs.extend(level.common_prefixes);
        }

        objects.sort_by(|left, right| left.location.cmp(&right.location));
        Ok(objects)
    }

    /// Returns the objects directly under `prefix` and the subdirectories that contain any objects.
    pub(super) fn list_level(&self, prefix: &Path) -> Result<ListResult> {
        let mut level = self.read_directory(prefix, &Path::default())?;
        for dir in std::mem::take(&mut level.common_prefixes) {
            if self.contains_object(&dir)? {
                level.common_prefixes.push(dir);
            }
        }

        level.common_prefixes.sort();
        level.objects.sort_by(|left, right| left.location.cmp(&right.location));
        Ok(level)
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

    fn path(&self, location: &Path) -> PathBuf {
        self.root.join(location.as_ref())
    }

    /// Returns whether an error means that only the object is missing, and not the whole root.
    fn is_missing_object(&self, error: &io::Error) -> bool {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) && self.root.is_dir()
    }

    fn contains_object(&self, prefix: &Path) -> Result<bool> {
        let level = self.read_directory(prefix, &Path::default())?;
        if !level.objects.is_empty() {
            return Ok(true);
        }

        for dir in &level.common_prefixes {
            if self.contains_object(dir)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read_directory(&self, prefix: &Path, offset: &Path) -> Result<ListResult> {
        let mut level = ListResult {
            common_prefixes: Vec::new(),
            objects: Vec::new(),
            extensions: Extensions::new(),
        };
        let read = fs::read_dir(self.path(prefix)).and_then(|mut entries| {
            entries.try_for_each(|entry| add_to_listing(&mut level, prefix, offset, &entry?))
        });

        if !level.objects.is_empty() || !level.common_prefixes.is_empty() {
            self.was_used.store(true, Ordering::Relaxed);
        }

        match read {
            Err(error) if !self.is_missing_object(&error) => Err(self.failure("list", &error)),
            _ => Ok(level),
        }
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

/// Adds a subdirectory, or a file whose name sorts after `offset`, to a listing.
fn add_to_listing(
    level: &mut ListResult,
    prefix: &Path,
    offset: &Path,
    entry: &fs::DirEntry,
) -> io::Result<()> {
    let name = entry.file_name();
    let name = name.to_str().filter(|name| !name.starts_with('.') && *name != "lost+found");
    let Some(location) = name.and_then(|name| Path::parse(format!("{prefix}/{name}")).ok()) else {
        return Ok(());
    };

    // Skipping a file here saves reading its metadata, which is most of the cost of a listing.
    let is_after_offset = location > *offset;
    if !is_after_offset && entry.file_type()?.is_file() {
        return Ok(());
    }

    // Follow symbolic links, because a subdirectory may have been moved to another disk.
    let metadata = match fs::metadata(entry.path()) {
        Ok(metadata) => metadata,
        // The entry was deleted during the listing, or is a dangling link.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };

    // The shortcut above does not skip a symbolic link to a file, so the offset is tested again.
    if metadata.is_dir() {
        level.common_prefixes.push(location);
    } else if metadata.is_file() && is_after_offset {
        level.objects.push(object_meta(location, &metadata)?);
    }
    Ok(())
}

fn object_meta(location: Path, metadata: &Metadata) -> io::Result<ObjectMeta> {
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

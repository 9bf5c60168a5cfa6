//! Lists the objects of the directory object store. These functions block.

use std::{
    fs,
    io::{self, ErrorKind},
};

use object_store::{Extensions, ListResult, ObjectMeta, Result, path::Path};

use super::files::{ObjectFiles, object_meta};

impl ObjectFiles {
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
            // If the root is empty later, its volume is not mounted and uploads must fail.
            self.record_used();
        }

        match read {
            Ok(()) => Ok(level),
            // A prefix without a directory has no objects.
            Err(error) if self.is_missing_object(&error) => Ok(level),
            Err(error) => Err(self.failure("list", &error)),
        }
    }
}

/// Adds a subdirectory, or a file whose name sorts after `offset`, to a listing.
fn add_to_listing(
    level: &mut ListResult,
    prefix: &Path,
    offset: &Path,
    entry: &fs::DirEntry,
) -> io::Result<()> {
    let Some(location) = object_location(prefix, entry) else { return Ok(()) };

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

/// Returns `None` for an entry that listings omit, such as the directory of unfinished uploads.
fn object_location(prefix: &Path, entry: &fs::DirEntry) -> Option<Path> {
    let name = entry.file_name();
    let name = name.to_str()?;
    if name.starts_with('.') || name == "lost+found" {
        return None;
    }
    Path::parse(format!("{prefix}/{name}")).ok()
}

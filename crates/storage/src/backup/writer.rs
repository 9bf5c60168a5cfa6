//! Writes a backup to a directory. The entries are written in the same order as in a tar backup,
//! and each one is synced before the next.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
};

use kvstore_types::{
    backup::{
        BackupFile, Checksum, ChecksumHasher, ChecksumList, FOLDER, MANIFEST, Manifest, SUMS,
    },
    limits::BACKUP_PIECE_BYTES,
};
use rustix::fs::{Advice, fadvise};

use super::{chunk::read_chunk, directory::BackupError};

/// A file is synced each time this many bytes have been written. If the backup shares a disk with
/// the store, a sync of the store's log may have to wait for all unsynced backup data.
const SYNC_BYTES: usize = 4 << 20;

/// Writes the entries of a backup into an empty directory. `open` returns the contents of a data
/// file. `on_chunk` is called with the size of each chunk and can abort the backup by returning an
/// error.
pub(super) fn write_entries<R: Read>(
    dir: &Path,
    manifest: &Manifest,
    open: impl Fn(&BackupFile) -> io::Result<R>,
    on_chunk: &mut dyn FnMut(u64) -> io::Result<()>,
) -> Result<(), BackupError> {
    let mut checksums = ChecksumList::default();
    let manifest_json = manifest.to_json();
    let manifest_bytes = manifest_json.len() as u64;
    let checksum = write_file(&dir.join(MANIFEST), &*manifest_json, manifest_bytes, on_chunk)?;
    checksums.add(MANIFEST, checksum);

    let data_dir = dir.join(FOLDER);
    fs::create_dir(&data_dir).map_err(|source| BackupError::Write { path: data_dir, source })?;
    for file in &manifest.files {
        let path = dir.join(file.path());
        let contents = open(file)
            .map_err(|source| BackupError::Read { path: file.name.clone().into(), source })?;
        let checksum = write_file(&path, contents, file.bytes, on_chunk)?;
        checksums.add(file.path(), checksum);
    }

    let checksums = checksums.to_text();
    write_file(&dir.join(SUMS), checksums.as_bytes(), checksums.len() as u64, on_chunk)?;
    Ok(())
}

/// Syncs the directories of a finished backup and then renames it to its final name.
pub fn publish_backup(partial: &Path, dir: &Path) -> io::Result<()> {
    sync_dir(&partial.join(FOLDER))?;
    sync_dir(partial)?;

    fs::rename(partial, dir)?;
    // The parent of a relative path with one component is empty, which means the current directory.
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
}

/// Writes the first `bytes` bytes of `contents` to a new file and returns their checksum.
fn write_file(
    path: &Path,
    contents: impl Read,
    bytes: u64,
    on_chunk: &mut dyn FnMut(u64) -> io::Result<()>,
) -> Result<Checksum, BackupError> {
    let mut hasher = ChecksumHasher::default();
    let written = copy(path, contents.take(bytes), &mut hasher, on_chunk);
    match written {
        Ok(written) if written == bytes => Ok(hasher.finish()),
        Ok(written) => Err(BackupError::Corrupt(format!(
            "{} ended after {written} of {bytes} bytes",
            path.display()
        ))),
        Err(source) => Err(BackupError::Write { path: path.to_owned(), source }),
    }
}

fn copy(
    path: &Path,
    mut from: impl Read,
    hasher: &mut ChecksumHasher,
    on_chunk: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<u64> {
    let mut to = File::create_new(path)?;
    let mut buffer = vec![0; BACKUP_PIECE_BYTES];
    let mut written = 0;
    let mut unsynced = 0;

    loop {
        let chunk = read_chunk(&mut from, &mut buffer)?;
        if chunk.is_empty() {
            break;
        }

        hasher.update(chunk);
        to.write_all(chunk)?;
        written += chunk.len() as u64;

        unsynced += chunk.len();
        if unsynced >= SYNC_BYTES {
            to.sync_data()?;
            unsynced = 0;
        }

        on_chunk(chunk.len() as u64)?;
    }

    to.sync_all()?;
    // Evict the file from the page cache, so that verification reads from the disk and the cache
    // keeps the data that requests need.
    let _ = fadvise(&to, 0, None, Advice::DontNeed);
    Ok(written)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

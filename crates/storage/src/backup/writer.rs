//! Writing a backup into a directory: the same entries in the same order as in an archive, each on disk before the next.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
};

use kvstore_types::{
    backup::{BackupFile, Checksum, FOLDER, MANIFEST, Manifest, SUMS, Summing, Sums},
    limits::BACKUP_PIECE_BYTES,
};
use rustix::fs::{Advice, fadvise};

use super::directory::BackupError;

/// A file is synced after so many bytes. On the disk of the store, a sync of its log may wait for all that others have not synced yet.
const SYNC_BYTES: usize = 4 << 20;

/// Writes the entries of a backup into an empty directory. `open` gives the contents of a file. `step` is told the bytes of each piece, and
/// ends the copy by an error.
pub(super) fn write_entries<R: Read>(
    dir: &Path,
    manifest: &Manifest,
    open: impl Fn(&BackupFile) -> io::Result<R>,
    step: &mut dyn FnMut(u64) -> io::Result<()>,
) -> Result<(), BackupError> {
    let mut sums = Sums::default();
    let list = manifest.to_json();
    sums.add(MANIFEST, write_file(&dir.join(MANIFEST), &*list, list.len() as u64, step)?);
    let folder = dir.join(FOLDER);
    fs::create_dir(&folder).map_err(|source| BackupError::Write { path: folder, source })?;
    for file in &manifest.files {
        let path = dir.join(file.path());
        let contents = open(file)
            .map_err(|source| BackupError::Read { path: file.name.clone().into(), source })?;
        sums.add(file.path(), write_file(&path, contents, file.bytes, step)?);
    }
    let sums = sums.to_text();
    write_file(&dir.join(SUMS), sums.as_bytes(), sums.len() as u64, step).map(drop)
}

fn write_file(
    path: &Path,
    contents: impl Read,
    bytes: u64,
    step: &mut dyn FnMut(u64) -> io::Result<()>,
) -> Result<Checksum, BackupError> {
    let mut summing = Summing::default();
    let written = copy(path, contents.take(bytes), &mut summing, step);
    match written {
        Ok(written) if written == bytes => Ok(summing.finish()),
        Ok(written) => Err(BackupError::Damaged(format!(
            "{} ended after {written} of {bytes} bytes",
            path.display()
        ))),
        Err(source) => Err(BackupError::Write { path: path.to_owned(), source }),
    }
}

fn copy(
    path: &Path,
    mut from: impl Read,
    summing: &mut Summing,
    step: &mut dyn FnMut(u64) -> io::Result<()>,
) -> io::Result<u64> {
    let mut to = File::create_new(path)?;
    let mut piece = vec![0; BACKUP_PIECE_BYTES];
    let (mut written, mut unsynced) = (0, 0);
    loop {
        let length = from.read(&mut piece)?;
        if length == 0 {
            break;
        }
        let bytes = piece.get(..length).unwrap_or_default();
        summing.update(bytes);
        to.write_all(bytes)?;
        written += length as u64;
        unsynced += length;
        if unsynced >= SYNC_BYTES {
            to.sync_data()?;
            unsynced = 0;
        }
        step(length as u64)?;
    }
    to.sync_all()?;
    // What is read back then comes from the disk, and the page cache keeps what requests need.
    let _ = fadvise(&to, 0, None, Advice::DontNeed);
    Ok(written)
}

/// Gives a backup its name, once the names in it are on disk.
pub fn publish_backup(partial: &Path, dir: &Path) -> io::Result<()> {
    let parent =
        dir.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let sync = |dir: &Path| File::open(dir)?.sync_all();
    sync(&partial.join(FOLDER))?;
    sync(partial)?;
    fs::rename(partial, dir)?;
    sync(parent)
}

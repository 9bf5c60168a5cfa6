//! Unpacks the tar stream of a backup. The stream must contain exactly the files listed in its
//! manifest. Each file is synced before the next one is written, and every checksum is verified.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
};

use kvstore_types::{
    backup::{BackupFormatError, ChecksumHasher, ChecksumList, FOLDER, MANIFEST, Manifest, SUMS},
    limits::{BACKUP_LIST_BYTES_MAX, BACKUP_PIECE_BYTES},
};
use tar::{Archive, Entries, Entry};

use crate::{error::FatalError, exit::Exit};

/// A progress update, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnpackProgress {
    Total(u64),
    Received(u64),
}

/// Unpacks a tar stream into an existing, empty directory.
pub(super) fn unpack(
    archive: impl Read,
    dir: &Path,
    on_progress: &mut dyn FnMut(UnpackProgress),
) -> Result<Manifest, FatalError> {
    let mut archive = Archive::new(archive);
    // Do not parse extended headers, because their length is unbounded and backups never contain
    // them.
    let entries = archive.entries().map_err(interrupted)?.raw(true);
    let mut unpacker = BackupUnpacker { entries, dir, sums: ChecksumList::default() };

    let manifest = unpacker.unpack_manifest()?;
    on_progress(UnpackProgress::Total(manifest.bytes()));

    let database_dir = dir.join(FOLDER);
    fs::create_dir(&database_dir).map_err(|error| write_error(&database_dir, &error))?;
    for file in &manifest.files {
        unpacker.unpack_file(&file.path(), file.bytes, on_progress)?;
    }

    unpacker.unpack_and_verify_checksums(&manifest)?;
    match unpacker.entries.next() {
        None => Ok(manifest),
        Some(_) => Err(corrupt("there is unexpected data after the last entry".into())),
    }
}

struct BackupUnpacker<'a, R: Read> {
    entries: Entries<'a, R>,
    dir: &'a Path,
    /// The checksums of the files that have been unpacked so far.
    sums: ChecksumList,
}

impl<'a, R: Read> BackupUnpacker<'a, R> {
    fn unpack_manifest(&mut self) -> Result<Manifest, FatalError> {
        let bytes = self.unpack_metadata_file(MANIFEST)?;
        Manifest::parse(&bytes).map_err(|error| match error {
            BackupFormatError::Damaged(_) => corrupt(error.to_string()),
            error => FatalError::new(
                Exit::DataDir,
                format!("cannot use the backup sent by the server: {error}"),
            ),
        })
    }

    /// Unpacks the server's checksums and compares them with those of the received files.
    fn unpack_and_verify_checksums(&mut self, manifest: &Manifest) -> Result<(), FatalError> {
        let computed = self.sums.clone();
        let bytes = self.unpack_metadata_file(SUMS)?;
        let expected = ChecksumList::parse(&bytes).map_err(|error| corrupt(error.to_string()))?;

        let paths = manifest.files.iter().map(|file| file.path()).chain([MANIFEST.to_owned()]);
        for path in paths {
            let expected_sum = expected.get(&path);
            let is_intact = expected_sum.is_some() && expected_sum == computed.get(&path);
            if !is_intact {
                return Err(corrupt(format!(
                    "the checksum of {path} does not match the one sent by the server"
                )));
            }
        }
        Ok(())
    }

    /// Returns the next entry, which must be a regular file named `path`.
    fn expect_entry(&mut self, path: &str) -> Result<Entry<'a, R>, FatalError> {
        let entry = match self.entries.next() {
            Some(entry) => entry.map_err(interrupted)?,
            None => return Err(interrupted(io::ErrorKind::UnexpectedEof.into())),
        };

        let found = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if found != path || !entry.header().entry_type().is_file() {
            return Err(corrupt(format!("expected {path} but found {found:?}")));
        }
        Ok(entry)
    }

    /// Reads a metadata file (the manifest or the checksums), writes it to disk and returns its
    /// contents.
    fn unpack_metadata_file(&mut self, path: &str) -> Result<Vec<u8>, FatalError> {
        let mut entry = self.expect_entry(path)?;
        if entry.size() > BACKUP_LIST_BYTES_MAX {
            return Err(corrupt(format!(
                "{path} has {} bytes; the limit is {BACKUP_LIST_BYTES_MAX}",
                entry.size()
            )));
        }

        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).map_err(interrupted)?;

        let target = self.dir.join(path);
        write_synced(&target, &bytes).map_err(|error| write_error(&target, &error))?;

        let mut hasher = ChecksumHasher::default();
        hasher.update(&bytes);
        self.sums.add(path, hasher.finish());
        Ok(bytes)
    }

    fn unpack_file(
        &mut self,
        path: &str,
        expected_size: u64,
        on_progress: &mut dyn FnMut(UnpackProgress),
    ) -> Result<(), FatalError> {
        let mut entry = self.expect_entry(path)?;
        if entry.size() != expected_size {
            return Err(corrupt(format!(
                "{path} has {} bytes, but the manifest lists {expected_size}",
                entry.size()
            )));
        }

        let target = self.dir.join(path);
        let mut file = File::create_new(&target).map_err(|error| write_error(&target, &error))?;
        let mut hasher = ChecksumHasher::default();
        for_each_block(&mut entry, |block| {
            hasher.update(block);
            file.write_all(block).map_err(|error| write_error(&target, &error))?;
            on_progress(UnpackProgress::Received(block.len() as u64));
            Ok(())
        })?;
        self.sums.add(path, hasher.finish());

        // Sync each file separately, because one large sync at the end would starve other users of
        // the disk.
        file.sync_all().map_err(|error| write_error(&target, &error))
    }
}

/// Reads `reader` to its end, and passes the bytes of each read to `on_block`.
fn for_each_block(
    reader: &mut impl Read,
    mut on_block: impl FnMut(&[u8]) -> Result<(), FatalError>,
) -> Result<(), FatalError> {
    let mut buffer = vec![0; BACKUP_PIECE_BYTES];
    loop {
        let length = reader.read(&mut buffer).map_err(interrupted)?;
        if length == 0 {
            return Ok(());
        }

        let block = buffer.get(..length).ok_or_else(|| {
            interrupted(io::Error::other("a read returned more bytes than were requested"))
        })?;
        on_block(block)?;
    }
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn interrupted(error: io::Error) -> FatalError {
    FatalError::new(
        Exit::Error,
        format!(
            "the backup was interrupted ({error}); the partial backup was removed. Check the \
             server's log and try again"
        ),
    )
}

fn corrupt(reason: String) -> FatalError {
    FatalError::new(
        Exit::Corrupt,
        format!(
            "the downloaded backup is corrupt: {reason}; the partial backup was removed. Try \
             again"
        ),
    )
}

fn write_error(path: &Path, error: &io::Error) -> FatalError {
    FatalError::new(
        Exit::DataDir,
        format!("cannot write {}: {error}; the partial backup was removed", path.display()),
    )
}

#[cfg(test)]
mod tests {
    use tar::{EntryType, Header};

    use super::*;

    #[test]
    fn extended_header_is_rejected_without_being_read() {
        for kind in [EntryType::GNULongName, EntryType::XHeader] {
            let mut header = Header::new_gnu();
            header.set_path("././@LongLink").expect("a short name");
            header.set_entry_type(kind);
            header.set_size(1 << 40);
            header.set_cksum();
            let endless = header.as_bytes().chain(io::repeat(b'a'));
            let dir = tempfile::TempDir::new().expect("a directory");
            let error = unpack(endless, dir.path(), &mut |_| {}).expect_err("refused");
            assert!(error.to_string().contains(" but found "), "{kind:?}: {error}");
        }
    }
}

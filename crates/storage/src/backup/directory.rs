//! Defines `BackupDir`, a backup stored in a directory. It handles the backup layout and checksums,
//! but does not interpret the data files.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use kvstore_types::{
    backup::{
        BackupFile, BackupFormatError, Checksum, ChecksumHasher, ChecksumList, FOLDER, MANIFEST,
        Manifest, SUMS,
    },
    limits::{BACKUP_LIST_BYTES_MAX, BACKUP_PIECE_BYTES},
};

use super::chunk::read_chunk;
use crate::{
    error::OpenError,
    files::permissions::{self, AccessPurpose},
};

/// An error from reading, writing or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The path is not a backup, or has a format that this version cannot read.
    #[error("{path} can't be used as a backup: {reason}")]
    Format { path: PathBuf, reason: BackupFormatError },
    /// Files are missing or have changed since they were written.
    #[error("the backup is corrupt: {0}; use a different backup")]
    Corrupt(String),
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot remove {path}: {source}; delete it manually")]
    Remove { path: PathBuf, source: io::Error },
    #[error("cannot write {path}: {source}; the partial output has been removed")]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot store backups in {path}: {reason}")]
    UnusableDirectory { path: PathBuf, reason: String },
    /// The database or the data directory can't be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// The checksums of files up to this size are verified when a backup is opened.
const SMALL_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub struct BackupDir {
    root: PathBuf,
    manifest: Manifest,
    checksums: ChecksumList,
}

impl BackupDir {
    /// Returns whether the directory looks like a backup, even an incomplete one.
    #[must_use]
    pub fn is_backup(root: &Path) -> bool {
        root.join(MANIFEST).exists()
    }

    /// Reads the manifest and the checksum file, and checks that every data file exists and has the
    /// expected size.
    ///
    /// # Errors
    /// Fails if the directory is not a backup, has a newer format, is incomplete, or cannot be
    /// read.
    pub fn open(root: &Path) -> Result<Self, BackupError> {
        let backup = Self::open_metadata(root)?;
        backup.check_files()?;
        Ok(backup)
    }

    /// Reads only the manifest and the checksum file. This serves callers that want to report every
    /// problem with the data files.
    ///
    /// # Errors
    /// Fails if the directory is not a backup, has a newer format, is incomplete, or cannot be
    /// read.
    pub fn open_metadata(root: &Path) -> Result<Self, BackupError> {
        permissions::check(root, [MANIFEST, SUMS, FOLDER], AccessPurpose::Read)?;

        let Some(manifest_text) = read_metadata_file(&root.join(MANIFEST))? else {
            let reason = BackupFormatError::NotABackup(format!("it does not contain {MANIFEST}"));
            return Err(format_error(root, reason));
        };
        let manifest =
            Manifest::parse(&manifest_text).map_err(|reason| format_error(root, reason))?;

        let Some(checksums_text) = read_metadata_file(&root.join(SUMS))? else {
            return Err(BackupError::Corrupt(format!(
                "{SUMS} is missing, so the backup was interrupted or files were removed from it"
            )));
        };
        let checksums =
            ChecksumList::parse(&checksums_text).map_err(|reason| format_error(root, reason))?;

        let backup = Self { root: root.to_owned(), manifest, checksums };
        backup.verify_manifest(&manifest_text)?;
        Ok(backup)
    }

    #[must_use]
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.root.join(FOLDER)
    }

    /// Verifies the checksum of every file, and returns an error for each file that is corrupt or
    /// unreadable. `progress` is called with the size of each chunk.
    pub fn verify(&self, progress: &mut dyn FnMut(u64)) -> Vec<BackupError> {
        self.manifest
            .files
            .iter()
            .filter_map(|file| self.verify_file(file, progress).err())
            .collect()
    }

    /// Copies every data file into `target`, verifying its checksum and syncing it to disk.
    ///
    /// # Errors
    /// Fails if a file is corrupt or cannot be read or written.
    pub fn copy_to(&self, target: &Path, progress: &mut dyn FnMut(u64)) -> Result<(), BackupError> {
        for file in &self.manifest.files {
            let path = target.join(&file.name);
            let mut to = File::create(&path).map_err(|source| write_error(&path, source))?;
            self.read(file, progress, &mut |chunk| {
                to.write_all(chunk).map_err(|source| write_error(&path, source))
            })?;
            to.sync_all().map_err(|source| write_error(&path, source))?;
        }
        Ok(())
    }

    fn verify_manifest(&self, text: &[u8]) -> Result<(), BackupError> {
        let mut hasher = ChecksumHasher::default();
        hasher.update(text);

        self.verify_checksum(MANIFEST, hasher.finish()).map_err(|error| match error {
            BackupError::Corrupt(reason) => BackupError::Corrupt(format!(
                "{reason}, so it was modified or belongs to a different backup"
            )),
            error => error,
        })
    }

    /// Checks the size of every file and the checksums of the small ones. If several files do not
    /// match, they may belong to a different backup instead of being corrupt.
    fn check_files(&self) -> Result<(), BackupError> {
        let mut errors = self.manifest.files.iter().filter_map(|file| self.check_file(file).err());
        let Some(first) = errors.next() else { return Ok(()) };
        let count = 1 + errors.count();

        match first {
            BackupError::Corrupt(reason) if count > 1 => Err(BackupError::Corrupt(format!(
                "{reason}. {count} of its {} files do not match {MANIFEST}, so {FOLDER}/ may \
                 belong to a different backup or a different store; the manifest belongs to store \
                 {}",
                self.manifest.files.len(),
                self.manifest.identity
            ))),
            first => Err(first),
        }
    }

    fn check_file(&self, file: &BackupFile) -> Result<(), BackupError> {
        self.check_length(file)?;
        if file.bytes <= SMALL_FILE_BYTES {
            self.verify_file(file, &mut |_| {})?;
        }
        Ok(())
    }

    /// Reads a data file only to verify its checksum.
    fn verify_file(
        &self,
        file: &BackupFile,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), BackupError> {
        self.read(file, progress, &mut |_| Ok(()))
    }

    fn check_length(&self, file: &BackupFile) -> Result<(), BackupError> {
        let path = self.root.join(file.path());
        match fs::metadata(&path) {
            Ok(found) if found.len() == file.bytes => Ok(()),
            Ok(found) => Err(BackupError::Corrupt(format!(
                "{} has {} bytes instead of {}",
                path.display(),
                found.len(),
                file.bytes
            ))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(BackupError::Corrupt(format!("{} is missing", path.display())))
            }
            Err(source) => Err(BackupError::Read { path, source }),
        }
    }

    /// Passes a data file to `consume` in chunks, and then verifies its checksum.
    fn read(
        &self,
        file: &BackupFile,
        progress: &mut dyn FnMut(u64),
        consume: &mut dyn FnMut(&[u8]) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let path = self.root.join(file.path());
        let mut from = File::open(&path).map_err(|source| read_error(&path, source))?;

        let mut buffer = vec![0; BACKUP_PIECE_BYTES];
        let mut hasher = ChecksumHasher::default();
        loop {
            let chunk = match read_chunk(&mut from, &mut buffer) {
                Ok([]) => break,
                Ok(chunk) => chunk,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(source) => return Err(read_error(&path, source)),
            };

            hasher.update(chunk);
            consume(chunk)?;
            progress(chunk.len() as u64);
        }

        self.verify_checksum(&file.path(), hasher.finish())
    }

    fn verify_checksum(&self, path: &str, found: Checksum) -> Result<(), BackupError> {
        match self.checksums.get(path) {
            Some(expected) if expected == found => Ok(()),
            Some(_) => Err(BackupError::Corrupt(format!(
                "{} does not match its checksum",
                self.root.join(path).display()
            ))),
            None => Err(BackupError::Corrupt(format!("{SUMS} has no checksum for {path}"))),
        }
    }
}

/// Reads the manifest or the checksum file. Returns `None` if the file does not exist.
fn read_metadata_file(path: &Path) -> Result<Option<Vec<u8>>, BackupError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            return Ok(None);
        }
        Err(source) => return Err(read_error(path, source)),
    };

    // Read one byte more than the limit, to detect a file that exceeds it.
    let mut bytes = Vec::new();
    file.take(BACKUP_LIST_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|source| read_error(path, source))?;
    if bytes.len() as u64 > BACKUP_LIST_BYTES_MAX {
        return Err(BackupError::Corrupt(format!(
            "{} is longer than {BACKUP_LIST_BYTES_MAX} bytes",
            path.display()
        )));
    }

    Ok(Some(bytes))
}

fn format_error(root: &Path, reason: BackupFormatError) -> BackupError {
    match reason {
        BackupFormatError::Damaged(reason) => BackupError::Corrupt(reason),
        reason => BackupError::Format { path: root.to_owned(), reason },
    }
}

fn read_error(path: &Path, source: io::Error) -> BackupError {
    BackupError::Read { path: path.to_owned(), source }
}

fn write_error(path: &Path, source: io::Error) -> BackupError {
    BackupError::Write { path: path.to_owned(), source }
}

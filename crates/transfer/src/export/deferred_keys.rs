//! The keys of the large collections that an export writes after all other entries.
//!
//! The keys are kept in a file, so that memory use does not depend on their number and a resumed
//! export still knows them. Listing the range a second time to find the large collections would not
//! work. If a collection shrank between the two passes, the first pass would skip it as large and
//! the second would skip it as small.
//!
//! Each key in the file ends with NUL, which a key cannot contain.
//!
//! An export with metadata must write all lines with appends last. If it already has such lines, the
//! file holds them instead of a key. It also holds the pages of a snapshot for `--columns`. A block of
//! lines starts with NUL and its length as a big-endian `u32`. No key starts with NUL, because a key
//! cannot be empty.

use std::{
    ffi::CStr,
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use kvstore_types::{Key, limits::KEY_CHARS_MAX};
use rustix::fs::OFlags;

/// The maximum size of a key in UTF-8 together with its terminator.
const RECORD_BYTES_MAX: usize = KEY_CHARS_MAX * 4 + 1;
const KEY_TERMINATOR: u8 = 0;
/// The first byte of a block of lines. No key starts with this byte.
const BLOCK_MARKER: u8 = 0;
/// The size of the NUL and the length that precede a block of lines.
const BLOCK_HEADER_BYTES: usize = 5;
const UNREADABLE: &str =
    "cannot read the saved keys of the large collections; start over with --force";

/// Something that is written after all other entries.
pub(super) enum DeferredItem {
    /// The key of a large collection.
    Key(Key),
    /// Complete NDJSON lines.
    Lines(Vec<u8>),
}

/// A file of keys. It is created when the first key is added, so most exports never have one.
pub(super) struct DeferredKeys {
    /// The path of the file. An export that cannot be resumed uses an unnamed temporary file.
    path: Option<PathBuf>,
    file: Option<File>,
    /// Whether each write is synced, so that a checkpoint may refer to it.
    is_durable: bool,
}

impl DeferredKeys {
    pub(super) const fn durable(path: Option<PathBuf>) -> Self {
        Self { path, file: None, is_durable: true }
    }

    /// Creates a queue that no later run reads.
    pub(super) const fn temporary(path: Option<PathBuf>) -> Self {
        Self { path, file: None, is_durable: false }
    }

    /// Writes `keys` at `offset` and returns the offset after them.
    pub(super) fn write(&mut self, offset: u64, keys: &[Key]) -> anyhow::Result<u64> {
        let records: Vec<u8> = keys
            .iter()
            .flat_map(|key| key.as_bytes().iter().copied().chain([KEY_TERMINATOR]))
            .collect();
        self.write_records(offset, &records)
    }

    /// Like [`Self::write`], for one block of lines.
    pub(super) fn write_lines(&mut self, offset: u64, lines: &[u8]) -> anyhow::Result<u64> {
        let length = u32::try_from(lines.len())?.to_be_bytes();
        self.write_records(offset, &[&[BLOCK_MARKER], &length[..], lines].concat())
    }

    fn write_records(&mut self, offset: u64, records: &[u8]) -> anyhow::Result<u64> {
        let is_durable = self.is_durable;
        let written = self.file().and_then(|file| {
            file.write_all_at(records, offset)?;
            if is_durable { file.sync_data() } else { Ok(()) }
        });
        written.context(
            "cannot save the data that the export writes later; free up disk space, or export to \
             another location",
        )?;
        Ok(offset + records.len() as u64)
    }

    /// Returns the item at `offset` and the offset after it.
    pub(super) fn read(&mut self, offset: u64) -> anyhow::Result<(DeferredItem, u64)> {
        let mut buffer = [0; RECORD_BYTES_MAX];
        let bytes_read =
            self.file().and_then(|file| file.read_at(&mut buffer, offset)).context(UNREADABLE)?;

        let bytes = buffer.get(..bytes_read).context(UNREADABLE)?;
        if let Some(&[BLOCK_MARKER, length @ ..]) = bytes.first_chunk::<BLOCK_HEADER_BYTES>() {
            return self.read_lines(offset + BLOCK_HEADER_BYTES as u64, u32::from_be_bytes(length));
        }

        let record = CStr::from_bytes_until_nul(bytes).ok().context(UNREADABLE)?;
        let key = Key::from_bytes(record.to_bytes()).context(UNREADABLE)?;
        Ok((DeferredItem::Key(key), offset + record.to_bytes_with_nul().len() as u64))
    }

    fn read_lines(&mut self, offset: u64, length: u32) -> anyhow::Result<(DeferredItem, u64)> {
        let file = self.file().context(UNREADABLE)?;
        let end = offset + u64::from(length);
        ensure!(end <= file.metadata().context(UNREADABLE)?.len(), UNREADABLE);

        let mut lines = vec![0; length as usize];
        file.read_exact_at(&mut lines, offset).context(UNREADABLE)?;
        ensure!(lines.ends_with(b"\n"), UNREADABLE);
        Ok((DeferredItem::Lines(lines), end))
    }

    /// Returns the file, which is opened or created on first use.
    fn file(&mut self) -> io::Result<&File> {
        let file = match (self.file.take(), &self.path) {
            (Some(file), _) => file,
            (None, None) => tempfile::tempfile()?,
            (None, Some(path)) => open_private_file(path)?,
        };
        Ok(self.file.insert(file))
    }
}

/// Opens or creates a file that only its owner may read.
fn open_private_file(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        // Do not follow a symbolic link, because it could point to an unrelated file.
        .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
        .open(path)
}

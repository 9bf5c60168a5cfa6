//! Segments are the files of the log, numbered from `0000000001.log`. Each starts with this header:
//!
//! | bytes | field |
//! |---|---|
//! | 0 to 8 | the format, `kvslog 1` |
//! | 8 to 40 | the identity of the store, as text |
//! | 40 to 48 | the segment number |
//! | 48 to 52 | checksum of the preceding bytes |
//! | 52 to 64 | zeros |
//!
//! The records follow the header, and the file may end with zeros. Segment numbers increase but may
//! have gaps. A gap does not imply data loss, because records are numbered separately.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// The offset of the first record.
pub(super) const FIRST_RECORD: u64 = 64;
const FORMAT: &[u8; 8] = b"kvslog 1";
const HEADER_BYTES: usize = 64;
const CHECKSUMMED_BYTES: usize = 48;
const IDENTITY_BYTES: usize = 32;
/// The number in a file name is padded with zeros to this width.
const NAME_DIGITS: usize = 10;
/// No log reaches this segment number, and counting on from it cannot overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Identifies a segment file and the store that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentName {
    pub(super) path: PathBuf,
    pub(super) number: u64,
    /// The checksum of the file header, which ties each record to this file.
    checksum: u32,
}

impl SegmentName {
    pub(super) fn new(dir: &Path, store: &str, number: u64) -> Self {
        let checksum = crc32c::crc32c(&checksummed_header(store, number));
        Self { path: dir.join(format!("{number:0NAME_DIGITS$}.log")), number, checksum }
    }

    /// Returns the checksum seed for a record at `offset`. It ensures that a copy of the record
    /// elsewhere, such as inside a value, is not mistaken for a record.
    pub(super) fn seed(&self, offset: u64) -> u32 {
        crc32c::crc32c_append(self.checksum, &offset.to_le_bytes())
    }

    /// Creates the file, which must not exist, and makes it durable.
    pub(super) fn create(&self, store: &str) -> io::Result<File> {
        let file = OpenOptions::new().create_new(true).write(true).open(&self.path)?;

        let mut header = checksummed_header(store, self.number).to_vec();
        header.extend_from_slice(&self.checksum.to_le_bytes());
        header.resize(HEADER_BYTES, 0);

        let written = file
            .write_all_at(&header, 0)
            .and_then(|()| file.sync_all())
            .and_then(|()| sync_parent(&self.path));
        if let Err(error) = written {
            // The file contains no records yet, so it is safe to delete.
            let _ = fs::remove_file(&self.path);
            return Err(error);
        }
        Ok(file)
    }

    /// Returns the problem if `header` is not the header of this segment. A file without a complete
    /// header was never used, which is not an error.
    pub(super) fn header_problem(&self, header: &[u8]) -> Option<String> {
        let (contents, stored_checksum) = header.split_at_checked(CHECKSUMMED_BYTES)?;
        let checksum = crc32c::crc32c(contents);
        let is_intact = stored_checksum.starts_with(&checksum.to_le_bytes());
        if is_intact && checksum == self.checksum {
            return None;
        }

        // An intact header with another checksum names another store or another segment number.
        let identity =
            contents.strip_prefix(FORMAT).and_then(<[u8]>::first_chunk::<IDENTITY_BYTES>);
        if is_intact && let Some(identity) = identity {
            let store = String::from_utf8_lossy(identity);
            let store = store.trim_end_matches('\0').escape_debug();
            return Some(format!("it is a log file of the store {store}, or it was renamed"));
        }

        Some("its header is corrupt".to_owned())
    }
}

/// Returns the part of a file header that its checksum covers.
fn checksummed_header(store: &str, number: u64) -> [u8; CHECKSUMMED_BYTES] {
    let identity = store.bytes().chain(std::iter::repeat(0)).take(IDENTITY_BYTES);
    let bytes = FORMAT.iter().copied().chain(identity).chain(number.to_le_bytes());

    let mut out = [0; CHECKSUMMED_BYTES];
    for (slot, byte) in out.iter_mut().zip(bytes) {
        *slot = byte;
    }
    out
}

/// Returns the segments in a directory, sorted by number.
pub(super) fn list(dir: &Path, store: &str) -> io::Result<Vec<SegmentName>> {
    let files = match fs::read_dir(dir) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let mut segments = Vec::new();
    for file in files {
        let path = file?.path();
        let Some(number) = segment_number(&path) else { continue };
        if number > NUMBER_MAX {
            let problem = format!("{} has an impossible number for a log file", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        segments.push(SegmentName::new(dir, store, number));
    }

    segments.sort_by_key(|segment| segment.number);
    Ok(segments)
}

fn segment_number(path: &Path) -> Option<u64> {
    let digits = path.file_name()?.to_str()?.strip_suffix(".log")?;
    let is_number = digits.len() >= NAME_DIGITS && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { digits.parse().ok() } else { None }
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?.sync_all()
}

//! Segments: the files of the log, `0000000001.log` and on.
//!
//! | bytes | field |
//! |---|---|
//! | 0 to 8 | `kvslog 1`: the format |
//! | 8 to 40 | the identity of the store, as text |
//! | 40 to 48 | the number of the segment |
//! | 48 to 52 | checksum of the bytes before |
//! | 52 to 64 | zeros |
//!
//! Records follow, from the first one on. Files end with their last record or with zeros. Numbers grow; one that is missing means nothing,
//! since records have numbers of their own.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// A new segment is begun where a record would go past this. A larger record has one of its own.
pub(crate) const SEGMENT_BYTES: u64 = 64 << 20;
/// Where the first record begins.
pub(super) const FIRST_RECORD: u64 = 64;
const FORMAT: &[u8; 8] = b"kvslog 1";
const HEADER_BYTES: usize = 64;
const CHECKSUMMED_BYTES: usize = 48;
const IDENTITY_BYTES: usize = 32;

/// What a segment is called, and whose it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentName {
    pub(super) path: PathBuf,
    pub(super) number: u64,
    /// The checksum of the file's header, by which a record knows its file.
    checksum: u32,
}

impl SegmentName {
    pub(super) fn new(dir: &Path, store: &str, number: u64) -> Self {
        let checksum = crc32c::crc32c(&checksummed_header(store, number));
        Self { path: dir.join(format!("{number:010}.log")), number, checksum }
    }

    /// What checksums of a record at this offset begin with: a copy of the record anywhere else, such as in a value, is not taken for one.
    pub(super) fn seed(&self, offset: u64) -> u32 {
        crc32c::crc32c_append(self.checksum, &offset.to_le_bytes())
    }

    /// Makes the file, which must not exist. It is there after a power loss too.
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
            // Nothing was written to it yet.
            let _ = fs::remove_file(&self.path);
            return Err(error);
        }
        Ok(file)
    }

    /// Why the file is not this segment, if it is not. One without any header was never used.
    pub(super) fn header_problem(&self, header: &[u8]) -> Option<String> {
        let (checksummed_header, checksum) = header.split_at_checked(CHECKSUMMED_BYTES)?;
        if checksum.starts_with(&self.checksum.to_le_bytes())
            && crc32c::crc32c(checksummed_header) == self.checksum
        {
            return None;
        }
        Some(
            match checksummed_header
                .strip_prefix(FORMAT)
                .and_then(|rest| rest.split_at_checked(IDENTITY_BYTES))
            {
                Some((store, _))
                    if checksum.starts_with(&crc32c::crc32c(checksummed_header).to_le_bytes()) =>
                {
                    let store = String::from_utf8_lossy(store);
                    format!(
                        "it is a log file of the store {}, or had another name",
                        store.trim_end_matches('\0').escape_debug()
                    )
                }
                _ => "its header is damaged".to_owned(),
            },
        )
    }
}

fn checksummed_header(store: &str, number: u64) -> [u8; CHECKSUMMED_BYTES] {
    let mut out = [0; CHECKSUMMED_BYTES];
    let identity = store.bytes().chain(std::iter::repeat(0)).take(IDENTITY_BYTES);
    let bytes = FORMAT.iter().copied().chain(identity).chain(number.to_le_bytes());
    out.iter_mut().zip(bytes).for_each(|(slot, byte)| *slot = byte);
    out
}

/// The segments in a directory, in their order.
pub(super) fn list(dir: &Path, store: &str) -> io::Result<Vec<SegmentName>> {
    let files = match fs::read_dir(dir) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut segments = Vec::new();
    for file in files {
        if let Some(number) = segment_number(&file?.path()) {
            segments.push(SegmentName::new(dir, store, number));
        }
    }
    segments.sort_by_key(|segment| segment.number);
    Ok(segments)
}

fn segment_number(path: &Path) -> Option<u64> {
    let digits = path.file_name()?.to_str()?.strip_suffix(".log")?;
    let is_number = digits.len() >= 10 && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().ok())?
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?.sync_all()
}

//! Appends and verifies the checksum at the end of a log object or manifest. The checksum is a line
//! with the BLAKE3 hash of the object's path and content, so it also detects a renamed object.

use crate::{error::ArchiveError, object::ArchiveObject};

/// The length of the checksum line: 64 hex digits between two newlines.
const LINE_BYTES: usize = 66;

pub(crate) fn seal(object: &ArchiveObject, mut contents: Vec<u8>) -> Vec<u8> {
    let line = checksum_line(object, &contents);
    contents.extend_from_slice(line.as_bytes());
    contents
}

/// Verifies the checksum and returns the content without it.
pub(crate) fn unseal<'a>(
    object: &ArchiveObject,
    sealed: &'a [u8],
) -> Result<&'a [u8], ArchiveError> {
    match sealed.split_last_chunk::<LINE_BYTES>() {
        Some((contents, found)) if found == checksum_line(object, contents).as_bytes() => {
            Ok(contents)
        }
        _ => Err(ArchiveError::corrupt(object, &"its checksum does not match its content")),
    }
}

fn checksum_line(object: &ArchiveObject, contents: &[u8]) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(object.to_string().as_bytes());
    hasher.update(contents);
    format!("\n{}\n", hasher.finalize().to_hex())
}

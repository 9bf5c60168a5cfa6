//! The checksum that ends a log object and a list: a line with the BLAKE3 of the object's path and of all bytes before it. So an object under
//! another name is found out too.

use crate::{error::ArchiveError, object::ArchiveObject};

/// The hex digits, between two newlines.
const LINE_BYTES: usize = 66;

pub(crate) fn seal(object: &ArchiveObject, mut contents: Vec<u8>) -> Vec<u8> {
    let line = line(object, &contents);
    contents.extend_from_slice(line.as_bytes());
    contents
}

/// The contents, if they are as they were written.
pub(crate) fn unseal<'a>(
    object: &ArchiveObject,
    sealed: &'a [u8],
) -> Result<&'a [u8], ArchiveError> {
    match sealed.split_last_chunk::<LINE_BYTES>() {
        Some((contents, found)) if found == line(object, contents).as_bytes() => Ok(contents),
        _ => Err(ArchiveError::corrupt(
            object,
            &"it does not have the checksum that it was written with",
        )),
    }
}

fn line(object: &ArchiveObject, contents: &[u8]) -> String {
    format!(
        "\n{}\n",
        blake3::Hasher::new()
            .update(object.to_string().as_bytes())
            .update(contents)
            .finalize()
            .to_hex()
    )
}

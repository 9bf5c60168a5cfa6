//! Reads the small text files that an operator provides, such as settings, tokens and certificates.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use crate::{
    encoding::{decode, decode_lossy},
    limits::TEXT_FILE_BYTES_MAX,
};

/// Reads and [decodes](decode) a file. The lines of the result end with LF.
///
/// # Errors
/// Fails if the file cannot be read, is too large, or has another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(decode(&read_bytes(path)?)?.replace("\r\n", "\n"))
}

/// Like [`read_text`], but replaces invalid characters. Use it for formats such as PEM, whose
/// comments may have any encoding.
///
/// # Errors
/// Fails if the file cannot be read, is too large, or is not text.
pub fn read_text_lossy(path: &Path) -> io::Result<String> {
    Ok(decode_lossy(&read_bytes(path)?)?.replace("\r\n", "\n"))
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;

    // One byte beyond the limit shows that the file is too large.
    let mut bytes = Vec::new();
    file.take(TEXT_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_FILE_BYTES_MAX {
        let message =
            format!("the file is larger than {} MiB; check the path", TEXT_FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

//! Reads the small text files that an operator provides, such as settings, tokens and certificates.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use crate::{
    encoding::{BOM, decode},
    limits::TEXT_FILE_BYTES_MAX,
    shell_syntax::ShellSyntax,
};

/// Reads a file in UTF-8 or UTF-16. The result has no leading byte order mark, and its lines end
/// with LF.
///
/// # Errors
/// Fails if the file cannot be read, is too large, or has another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path)?).map(|text| normalize(&text))
}

/// Like [`read_text`], but replaces invalid characters. Use it for formats such as PEM, whose
/// comments may have any encoding.
///
/// # Errors
/// Fails if the file cannot be read or is too large.
pub fn read_text_lossy(path: &Path) -> io::Result<String> {
    let bytes = read_bytes(path)?;
    let text = decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    Ok(normalize(&text))
}

fn normalize(text: &str) -> String {
    text.trim_start_matches(BOM).replace("\r\n", "\n")
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path).map_err(|error| explain_open_error(error, path))?;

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

/// Adds advice to the error for a missing file whose path contains unexpanded shell syntax.
fn explain_open_error(error: io::Error, path: &Path) -> io::Error {
    match ShellSyntax::find_in_path(path) {
        Some(syntax) if error.kind() == io::ErrorKind::NotFound => {
            let message = format!("{error}, and the path {syntax}; {}", syntax.advice());
            io::Error::new(error.kind(), message)
        }
        _ => error,
    }
}

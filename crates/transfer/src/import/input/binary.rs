//! Recognizes binary files, so that they are not searched for entries.

pub(crate) const BINARY: &str = "binary data, UTF-32, or UTF-16 without a byte order mark; convert \
    it to JSON or CSV in UTF-8, or for UTF-16, add --encoding utf-16le or --encoding utf-16be";

pub(crate) const UTF_16_PART: &str = "it has NUL bytes or a byte order mark of UTF-16, so text in \
    UTF-16 was probably appended to a file in UTF-8; convert that part to UTF-8";

/// Returns whether an invalid line or cell has the signs of UTF-16.
pub(crate) fn resembles_utf_16(text: &[u8]) -> bool {
    text.contains(&0) || text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff")
}

/// Describes a common type of file that cannot be imported, given its first bytes after
/// decompression.
pub(super) fn unsupported_type(beginning: &[u8]) -> Option<String> {
    // Text can contain magic bytes by chance, as in "mustard" for the "ustar" of a tar archive.
    if !beginning.contains(&0) {
        return None;
    }

    let kind = infer::get(beginning)?;
    let description = match kind.extension() {
        // An `.xls` file shares its container with Word documents, so it is reported as `doc`.
        "xlsx" | "ods" | "doc" | "zip" => {
            "a workbook, a document or a ZIP archive; save the sheet as \"CSV UTF-8\", or unpack \
             the archive"
        }
        "sqlite" => {
            "an SQLite database; export a table with `sqlite3 -csv -header` and import the result \
             with --key"
        }
        "tar" => "a tar archive; unpack it first",
        "gz" | "zst" => "compressed twice; decompress it first",
        "xz" | "bz2" | "lz4" | "7z" => {
            return Some(format!("compressed as {}; decompress it first", kind.mime_type()));
        }
        _ => return None,
    };
    Some(description.to_owned())
}

/// Returns whether the first line has a NUL character, which no supported format allows. UTF-16
/// has such bytes, but it can still be valid UTF-8.
pub(super) fn starts_with_nul_line(beginning: &[u8]) -> bool {
    let text = beginning.trim_ascii_start();
    memchr::memchr3(0, b'\r', b'\n', text).is_some_and(|at| text.get(at) == Some(&0))
}

pub(crate) fn is_rdb(beginning: &[u8]) -> bool {
    beginning.starts_with(b"REDIS00") || beginning.starts_with(b"VALKEY0")
}

/// Returns whether there are too many control characters for text. Random data has about 8%.
pub(crate) fn is_binary(beginning: &[u8]) -> bool {
    // The ranges leave out whitespace such as tabs and line breaks, and the escape character.
    let controls = beginning.iter().filter(|byte| matches!(byte, 0..=8 | 14..=25)).count();
    controls > beginning.len() / 64
}

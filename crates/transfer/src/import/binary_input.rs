//! Recognizes binary files, so that they are neither mistaken for text in another encoding nor
//! searched for NDJSON.

use crate::{compression::Compression, text_encoding::detect_utf_16};

pub(super) const BINARY: &str = "binary data or UTF-32 text; convert it to JSON or CSV in UTF-8";

/// The offset and magic bytes of unsupported files, each with a description and a hint.
const SIGNATURES: &[(usize, &[u8], &str)] = &[
    (
        0,
        b"PK\x03\x04",
        "an Excel workbook or another ZIP archive; save the sheet as \"CSV UTF-8\", or unpack the \
         archive",
    ),
    (0, b"\xd0\xcf\x11\xe0", "an Excel workbook; save the sheet as \"CSV UTF-8\""),
    (
        0,
        b"SQLite format 3\0",
        "an SQLite database; export a table with `sqlite3 -csv -header` and import the result \
         with --key",
    ),
    (0, b"\xfd7zXZ\0", "compressed with xz; decompress it first"),
    (4, b"1AY&SY", "compressed with bzip2; decompress it first"),
    (0, b"\x04\x22\x4d\x18", "compressed with LZ4; decompress it first"),
    (0, b"7z\xbc\xaf", "a 7-Zip archive; unpack it first"),
    (257, b"ustar\0", "a tar archive; unpack it first"),
    (257, b"ustar  \0", "a tar archive; unpack it first"),
    (0, b"PAR1\x15", "a Parquet file; convert it to CSV or JSON"),
    (0, b"PGDMP\x01", "a PostgreSQL dump; export a table as CSV instead"),
    (
        16,
        b"\xed\xda\x0c\xed",
        "an etcd snapshot or another Bolt database; export the keys from a running server with \
         `etcdctl get --prefix \"\" -w json`",
    ),
];

/// Describes an input that cannot be imported, given its first bytes after decompression.
pub(super) fn unsupported_type(beginning: &[u8]) -> Option<&'static str> {
    // A value in a dump can have magic bytes at any offset.
    if is_rdb(beginning) {
        return None;
    }
    if Compression::from_magic_bytes(beginning) != Compression::None {
        return Some("compressed twice; decompress it first");
    }
    let signature = SIGNATURES.iter().find(|(offset, magic, _)| {
        beginning.get(*offset..).is_some_and(|rest| rest.starts_with(magic))
    });
    let only_resembles_utf_16 = detect_utf_16(beginning).is_some()
        && beginning.chunks(2).take(8).any(|unit| unit == [0, 0]);
    signature.map(|(.., description)| *description).or(only_resembles_utf_16.then_some(BINARY))
}

pub(super) fn is_rdb(beginning: &[u8]) -> bool {
    beginning.starts_with(b"REDIS00") || beginning.starts_with(b"VALKEY0")
}

/// Returns whether there are too many control characters for text. Random data has about 8%.
pub(super) fn is_binary(beginning: &[u8]) -> bool {
    let controls = beginning.iter().filter(|byte| matches!(byte, 0..=8 | 14..=25)).count();
    controls > beginning.len() / 64
}

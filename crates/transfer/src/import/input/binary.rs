//! Recognizes binary files, so that they are neither mistaken for text in another encoding nor
//! searched for NDJSON.

use crate::{compression::Compression, text_encoding::detect_utf_16};

pub(crate) const BINARY: &str = "binary data or UTF-32 text; convert it to JSON or CSV in UTF-8";

/// The magic bytes of an unsupported type of file.
struct Signature {
    offset: usize,
    magic: &'static [u8],
    /// The type of the file, and a hint for the user.
    description: &'static str,
}

const SIGNATURES: &[Signature] = &[
    Signature {
        offset: 0,
        magic: b"PK\x03\x04",
        description: "an Excel workbook or another ZIP archive; save the sheet as \"CSV UTF-8\", \
                      or unpack the archive",
    },
    Signature {
        offset: 0,
        magic: b"\xd0\xcf\x11\xe0",
        description: "an Excel workbook; save the sheet as \"CSV UTF-8\"",
    },
    Signature {
        offset: 0,
        magic: b"SQLite format 3\0",
        description: "an SQLite database; export a table with `sqlite3 -csv -header` and import \
                      the result with --key",
    },
    Signature {
        offset: 0,
        magic: b"\xfd7zXZ\0",
        description: "compressed with xz; decompress it first",
    },
    Signature {
        offset: 4,
        magic: b"1AY&SY",
        description: "compressed with bzip2; decompress it first",
    },
    Signature {
        offset: 0,
        magic: b"\x04\x22\x4d\x18",
        description: "compressed with LZ4; decompress it first",
    },
    Signature { offset: 0, magic: b"7z\xbc\xaf", description: "a 7-Zip archive; unpack it first" },
    Signature { offset: 257, magic: b"ustar\0", description: "a tar archive; unpack it first" },
    Signature { offset: 257, magic: b"ustar  \0", description: "a tar archive; unpack it first" },
    Signature {
        offset: 0,
        magic: b"PAR1\x15",
        description: "a Parquet file; convert it to CSV or JSON",
    },
    Signature {
        offset: 0,
        magic: b"PGDMP\x01",
        description: "a PostgreSQL dump; export a table as CSV instead",
    },
    Signature {
        offset: 16,
        magic: b"\xed\xda\x0c\xed",
        description: "an etcd snapshot or another Bolt database; export the keys from a running \
                      server with `etcdctl get --prefix \"\" -w json`",
    },
];

/// Describes an input that cannot be imported, given its first bytes after decompression.
pub(crate) fn unsupported_type(beginning: &[u8]) -> Option<&'static str> {
    // A value in a dump can have magic bytes at any offset.
    if is_rdb(beginning) {
        return None;
    }
    if Compression::from_magic_bytes(beginning) != Compression::None {
        return Some("compressed twice; decompress it first");
    }

    let signature = SIGNATURES.iter().find(|signature| {
        beginning.get(signature.offset..).is_some_and(|rest| rest.starts_with(signature.magic))
    });
    if let Some(signature) = signature {
        return Some(signature.description);
    }

    // UTF-32 and binary data can pass for UTF-16, but real text has no NUL characters.
    let only_resembles_utf_16 = detect_utf_16(beginning).is_some()
        && beginning.chunks(2).take(8).any(|unit| unit == [0, 0]);
    only_resembles_utf_16.then_some(BINARY)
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

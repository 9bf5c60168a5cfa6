//! Reads and writes compressed fixtures. Each fixture is a tar archive or a single file, compressed
//! with zstd.

use std::{fs, io::Cursor, path::Path};

/// The maximum uncompressed size of a fixture.
const BYTES_MAX: usize = 64 << 20;
/// The highest regular zstd compression level. The "ultra" levels above it need a larger window.
const LEVEL: i32 = 19;

/// Returns the decompressed contents of a file.
pub(super) fn read(path: &Path) -> Vec<u8> {
    let packed = fs::read(path).expect("an archive");
    let mut bytes = Vec::with_capacity(BYTES_MAX);
    zstd_safe::decompress(&mut bytes, &packed).map_err(zstd_safe::get_error_name).expect("zstd");
    bytes
}

pub(super) fn write(path: &Path, bytes: &[u8]) {
    let mut packed = Vec::with_capacity(zstd_safe::compress_bound(bytes.len()));
    zstd_safe::compress(&mut packed, bytes, LEVEL)
        .map_err(zstd_safe::get_error_name)
        .expect("zstd");
    fs::write(path, packed).expect("an archive");
}

/// Extracts the archived directory into `parent`.
pub(super) fn unpack(path: &Path, parent: &Path) {
    tar::Archive::new(Cursor::new(read(path))).unpack(parent).expect("the archive is extracted");
}

/// Archives a directory, keeping its name as the top-level entry.
pub(super) fn pack(dir: &Path, path: &Path) {
    let mut archive = tar::Builder::new(Vec::new());
    archive.mode(tar::HeaderMode::Deterministic);
    archive.append_dir_all(dir.file_name().expect("a name"), dir).expect("the files are readable");
    write(path, &archive.into_inner().expect("an archive"));
}

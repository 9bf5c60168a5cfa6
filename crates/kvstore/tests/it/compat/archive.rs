//! Archives of kept files: zstd, of a tar archive or of one file.

use std::{fs, io::Cursor, path::Path};

/// No archive is larger when unpacked.
const BYTES_MAX: usize = 64 << 20;
/// The highest without a larger window.
const LEVEL: i32 = 19;

/// The contents of a compressed file.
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

/// Puts the folder of an archive into `parent`.
pub(super) fn unpack(path: &Path, parent: &Path) {
    tar::Archive::new(Cursor::new(read(path))).unpack(parent).expect("a folder");
}

/// Packs a folder under its name.
pub(super) fn pack(dir: &Path, path: &Path) {
    let mut archive = tar::Builder::new(Vec::new());
    archive.mode(tar::HeaderMode::Deterministic);
    archive.append_dir_all(dir.file_name().expect("a name"), dir).expect("files that can be read");
    write(path, &archive.into_inner().expect("an archive"));
}

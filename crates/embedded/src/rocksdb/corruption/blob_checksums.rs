//! Verifies the checksums of one blob file, for which RocksDB has no call.
//!
//! The file has a header, records and a footer (RocksDB's `db/blob/blob_log_format.h`). A record
//! holds the lengths of its key and value, an expiry time, a checksum of those three numbers, a
//! checksum of the key and value, and then the key and value. If this module misreads a file, the
//! only effect is a slower check, because `damage.rs` confirms each mismatch through RocksDB.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::Path,
};

use crc32c::{Crc32cReader, crc32c};

/// The header has no checksum, but it is always the same: a magic number, the version, the ID of the
/// column family, no TTL, LZ4 compression, and an empty range of expiry times.
const FILE_HEADER: [u8; 30] =
    *b"\x37\x8f\x24\0\x01\0\0\0\x01\0\0\0\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
const FOOTER_BYTES: u64 = 32;
/// The footer ends with a checksum of these first bytes.
const FOOTER_CHECKSUMMED_BYTES: usize = 28;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// Returns whether the file is intact.
pub(super) fn verify(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, file).take(length);
    if read_array(&mut reader)? != FILE_HEADER {
        return Ok(false);
    }

    while reader.limit() > FOOTER_BYTES {
        if !verify_record(&mut reader)? {
            return Ok(false);
        }
    }

    let footer: [u8; FOOTER_CHECKSUMMED_BYTES] = read_array(&mut reader)?;
    let footer_checksum = read_array(&mut reader)?;
    Ok(footer_checksum == masked(crc32c(&footer)))
}

/// Reads one record and returns whether both of its checksums match.
fn verify_record(reader: &mut impl Read) -> io::Result<bool> {
    let fields: [[u8; 8]; 3] = [read_array(reader)?, read_array(reader)?, read_array(reader)?];
    let fields_checksum = read_array(reader)?;
    if fields_checksum != masked(crc32c(fields.as_flattened())) {
        return Ok(false);
    }

    let contents_checksum = read_array(reader)?;
    let [key_bytes, value_bytes, _expiry] = fields.map(u64::from_le_bytes);
    let mut contents = Crc32cReader::new(reader.take(key_bytes.saturating_add(value_bytes)));
    io::copy(&mut contents, &mut io::sink())?;
    Ok(contents_checksum == masked(contents.crc32c()))
}

fn read_array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Returns a checksum in the form in which RocksDB stores it.
pub(crate) const fn masked(checksum: u32) -> [u8; 4] {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use kvstore_storage::MemoryPlan;

    use super::*;
    use crate::rocksdb::{
        column_families::{VALUES, flush},
        options::{SharedResources, sst_files::SstFileOptions},
    };

    #[test]
    fn accepts_what_rocksdb_writes_and_finds_a_flipped_bit_anywhere() {
        let dir = tempfile::tempdir().unwrap();
        let resources =
            SharedResources::new(MemoryPlan::from_mb(64), SstFileOptions::default()).unwrap();
        let families = resources.column_family_descriptors();
        let db = rocksdb::DB::open_cf_descriptors(&resources.options, &dir, families).unwrap();
        for key in ["a", "b"] {
            db.put_cf(db.cf_handle(VALUES).unwrap(), key, key.repeat(70_000)).unwrap();
        }
        flush(&db, true).unwrap();
        let mut paths = std::fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path());
        let path = paths.find(|path| path.extension().is_some_and(|end| end == "blob")).unwrap();
        assert!(verify(&path).unwrap());
        let intact = std::fs::read(&path).unwrap();
        for offset in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[offset] ^= 1;
            std::fs::write(&path, bytes).unwrap();
            assert!(!verify(&path).unwrap(), "byte {offset}");
        }
    }
}

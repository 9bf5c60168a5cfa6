//! Computes the CRC-64 checksum that ends an RDB file.

/// The lookup table for CRC-64/REDIS.
#[expect(clippy::indexing_slicing, reason = "the compiler evaluates the indexes")]
static CRC_TABLE: [u64; 256] = {
    const POLYNOMIAL: u64 = 0xad93_d235_94c9_35a9_u64.reverse_bits();

    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 8 {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
            bit += 1;
        }

        table[byte] = crc;
        byte += 1;
    }

    table
};

/// Returns the checksum after `bytes`, given the checksum of everything before them.
#[expect(clippy::indexing_slicing, reason = "the table has an entry for every byte")]
pub(super) fn extend_checksum(mut crc: u64, bytes: &[u8]) -> u64 {
    for byte in bytes {
        let index = usize::from(crc as u8 ^ byte);
        crc = CRC_TABLE[index] ^ (crc >> 8);
    }
    crc
}

//! Writes arbitrary bytes as a JSON string, and predicts the size of that string.

use std::io;

use kvstore_types::escape;

pub fn write_json_string(bytes: &[u8], out: &mut impl io::Write) {
    // Writing to memory cannot fail.
    let _ = serde_json::to_writer(out, &escape::to_text(bytes));
}

/// Returns the number of bytes that [`write_json_string`] writes.
pub(super) fn json_size(bytes: &[u8]) -> u64 {
    // A short escape adds one byte. It applies to `"`, `\` and the bytes 8, 9, 10, 12 and 13, which
    // become `\b`, `\t`, `\n`, `\f` and `\r`. Other control bytes get a long escape such as
    // `\u0001`, which adds five. NUL needs neither, because `escape::to_text` replaces it.
    let escapes = bytes.iter().map(|byte| {
        let is_short = matches!(byte, b'"' | b'\\' | 8..=10 | 12 | 13);
        let is_long = !is_short & matches!(byte, 1..0x20);
        u64::from(is_short) + 5 * u64::from(is_long)
    });

    let quotes = 2;
    quotes + escape::to_text(bytes).len() as u64 + escapes.sum::<u64>()
}

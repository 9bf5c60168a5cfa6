//! The IDs of stream entries, as text and as sort keys.

/// The length from which a text is not a stream ID, even if it only has many leading zeros.
const STREAM_ID_BYTES_LIMIT: usize = 128;

/// The sequence number of a stream ID that has only milliseconds, so that `5` means `5-0`.
pub const DEFAULT_SEQUENCE: u64 = 0;

/// Parses `milliseconds-sequence`. The sequence number may be omitted. The result has the
/// milliseconds in its high 64 bits and the sequence number in its low 64 bits.
#[must_use]
pub fn parse_stream_id(text: &[u8], default_sequence: u64) -> Option<u128> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() < STREAM_ID_BYTES_LIMIT)?;
    let (milliseconds, sequence) = match text.split_once('-') {
        Some((milliseconds, sequence)) => (milliseconds, sequence.parse().ok()?),
        None => (text, default_sequence),
    };
    Some(u128::from(milliseconds.parse::<u64>().ok()?) << 64 | u128::from(sequence))
}

#[must_use]
pub fn format_stream_id(id: u128) -> String {
    format!("{}-{}", (id >> 64) as u64, id as u64)
}

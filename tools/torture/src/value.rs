//! Generates self-describing values. Each value names the operation that wrote it, and all of its
//! bytes are derived from that name, so corrupt, mixed or truncated values are detected.

use bytes::Bytes;

/// Returns the value that item `item` of operation `op` writes. It has `length` bytes, or slightly
/// more if `length` is too small for the header.
pub(crate) fn value(op: u64, item: usize, length: usize) -> Bytes {
    let mut bytes = format!("op={op};item={item};").into_bytes();
    let mut state = op.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(item as u64);
    // Every third operation writes binary data, which the API encodes differently from text.
    let text = !op.is_multiple_of(3);
    while bytes.len() < length {
        state = splitmix64(state);
        let byte = state.to_le_bytes()[3];
        bytes.push(if text { b'a' + byte % 26 } else { byte });
    }
    bytes.into()
}

/// Returns the operation and item that wrote a value.
pub(crate) fn author(value: &[u8]) -> Option<(u64, usize)> {
    let mut parts = value.splitn(3, |byte| *byte == b';');
    let op = number(parts.next()?, "op=")?;
    let item = number(parts.next()?, "item=")?;
    Some((op, usize::try_from(item).ok()?))
}

fn number(part: &[u8], name: &str) -> Option<u64> {
    std::str::from_utf8(part).ok()?.strip_prefix(name)?.parse().ok()
}

/// One step of SplitMix64 (Steele, Lea and Flood, 2014), including its mixing function.
fn splitmix64(state: u64) -> u64 {
    let mut z = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_identifies_its_writer_and_is_unique() {
        for op in [0, 1, 2, 3, 1_000_000] {
            assert_eq!(author(&value(op, 7, 100)), Some((op, 7)));
            assert_eq!(value(op, 7, 5_000), value(op, 7, 5_000));
            assert_ne!(value(op, 7, 5_000)[20..], value(op, 8, 5_000)[20..]);
        }
        assert_eq!(author(b"something else"), None);
    }
}

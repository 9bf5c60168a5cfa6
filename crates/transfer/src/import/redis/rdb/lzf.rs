//! Decompresses LZF, which Redis uses for strings in RDB files.

/// Returns `None` unless the input is valid and expands to exactly `size` bytes.
pub(super) fn decompress(mut input: &[u8], size: usize) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(size);

    while let Some(&control) = input.split_off_first() {
        let (length, low_bits) = (usize::from(control >> 5), usize::from(control & 0x1f));
        let room = size - output.len();
        if length == 0 {
            let literal = input.split_off(..=low_bits).filter(|literal| literal.len() <= room)?;
            output.extend_from_slice(literal);
            continue;
        }
        let extra = if length == 7 { *input.split_off_first()? } else { 0 };
        let length = Some(length + usize::from(extra) + 2).filter(|length| *length <= room)?;
        let distance = (low_bits << 8) + usize::from(*input.split_off_first()?) + 1;
        let start = output.len().checked_sub(distance)?;

        // The range may include bytes that this loop appends.
        for at in start..start + length {
            output.push(*output.get(at)?);
        }
    }

    (output.len() == size).then_some(output)
}

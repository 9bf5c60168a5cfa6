//! Reads the strings and integers in listpacks, ziplists and intsets. Each function removes its
//! bytes from the front of `rest`, and returns `None` if too few are left.

/// The last byte of a listpack or ziplist.
pub(super) const END: u8 = 0xff;

pub(super) enum PackedEntry<'a> {
    Bytes(&'a [u8]),
    Integer(i64),
}

pub(super) fn string<'a>(rest: &mut &'a [u8], size: u32) -> Option<PackedEntry<'a>> {
    rest.split_off(..size as usize).map(PackedEntry::Bytes)
}

/// Reads a signed little-endian integer of at most eight bytes.
pub(super) fn integer<'a>(rest: &mut &'a [u8], width: usize) -> Option<PackedEntry<'a>> {
    let (high, low) = rest.split_off(..width)?.split_last()?;

    // Only the most significant byte has a sign.
    let mut value = i64::from(high.cast_signed());
    for byte in low.iter().rev() {
        value = (value << u8::BITS) | i64::from(*byte);
    }
    Some(PackedEntry::Integer(value))
}

pub(super) fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, remaining) = rest.split_first_chunk()?;
    *rest = remaining;
    Some(*taken)
}

//! Fast hexadecimal digits for the keys of hidden entries, which are built for every access to a
//! large collection.

use arrayvec::ArrayString;

/// Appends the last `digits` hexadecimal digits of a number.
#[inline(always)]
pub(super) fn push_hex<const N: usize>(text: &mut ArrayString<N>, number: u128, digits: usize) {
    let mut all = [[0; 2]; 16];
    for (pair, byte) in all.iter_mut().zip(&number.to_be_bytes()) {
        *pair = [hex_digit(byte >> 4), hex_digit(byte & 15)];
    }

    let (_, last_digits) = all.as_flattened().split_at(32 - digits);
    text.push_str(std::str::from_utf8(last_digits).expect("hexadecimal digits are ASCII"));
}

#[inline(always)]
const fn hex_digit(value: u8) -> u8 {
    value.wrapping_add(if value < 10 { b'0' } else { b'a' - 10 })
}

/// Returns whether all characters are lowercase hexadecimal digits.
#[inline(always)]
pub(super) fn is_hex(text: &str) -> bool {
    // Taking the maximum needs no branches, which lets the processor test many digits at once.
    text.bytes().map(hex_distance).fold(0, u8::max) < 10
}

/// Maps `0` to `9` and `a` to `f` to numbers below 10, and every other byte to a higher number.
#[inline(always)]
fn hex_distance(byte: u8) -> u8 {
    let as_digit = byte.wrapping_sub(b'0');
    // Adding 4 maps the six letters to 4 through 9, so that `g` is the first to reach 10.
    let as_letter = byte.wrapping_sub(b'a').saturating_add(4);
    as_digit.min(as_letter)
}

//! Helpers that encode keys, numbers, values and JSON bodies without formatting or allocation.

use std::ops::Range;

use rand::{Rng, rngs::SmallRng};

use crate::workload::ALPHABET;

/// The number of digits in a key.
const KEY_DIGITS: usize = 12;
/// The end of the request line and the `Host` header.
pub(super) const VERSION_AND_HOST: &[u8] = b" HTTP/1.1\r\nHost: 127.0.0.1\r\n";

/// Provides random values as slices of one random string.
pub(in crate::load) struct ValuePool {
    text: Vec<u8>,
    value_bytes: usize,
    offset: usize,
}

impl ValuePool {
    pub(in crate::load) fn new(
        text_bytes: usize,
        value_bytes: usize,
        random: &mut SmallRng,
    ) -> Self {
        let letter = |random: &mut SmallRng| {
            ALPHABET.get(random.random_range(0..ALPHABET.len())).copied().unwrap_or(b'A')
        };
        Self {
            text: (0..text_bytes.max(value_bytes * 2)).map(|_| letter(random)).collect(),
            value_bytes,
            offset: 0,
        }
    }

    /// Picks a new random offset for the next values.
    pub(in crate::load) fn choose(&mut self, random: &mut SmallRng) {
        self.offset = random.random_range(0..=self.text.len() - self.value_bytes);
    }

    pub(in crate::load) fn first(&self) -> &[u8] {
        self.nth(0)
    }

    /// Returns the value for item `number` of a batch. The items use consecutive slices, which wrap
    /// around at the end of the string.
    pub(in crate::load) fn nth(&self, number: usize) -> &[u8] {
        let starts = self.text.len() - self.value_bytes + 1;
        let start = (self.offset + number * self.value_bytes) % starts;
        self.text.get(byte_range(start, self.value_bytes)).unwrap_or_default()
    }
}

const fn byte_range(start: usize, bytes: usize) -> Range<usize> {
    start..start + bytes
}

/// Appends a key in the format of `workload::key`, without the cost of formatting.
pub(super) fn push_key(key: u64, out: &mut Vec<u8>) {
    let (mut digits, mut rest) = ([b'0'; KEY_DIGITS], key);
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    out.extend_from_slice(b"key:");
    out.extend_from_slice(&digits);
}

/// Appends a number in decimal.
pub(super) fn push_number(number: usize, out: &mut Vec<u8>) {
    let (mut digits, mut rest, mut length) = ([b'0'; 20], number, 0);
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
        length += 1;
        if rest == 0 {
            break;
        }
    }
    out.extend_from_slice(digits.get(digits.len() - length..).unwrap_or_default());
}

/// Appends the last headers (`Content-Type`, `Content-Length`) and the JSON body.
pub(super) fn push_body(body: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"Content-Type: application/json\r\nContent-Length: ");
    push_number(body.len(), out);
    out.extend_from_slice(b"\r\n\r\n");
    out.extend_from_slice(body);
}

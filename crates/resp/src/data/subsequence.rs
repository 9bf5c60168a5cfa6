//! Computes the longest common subsequence of two strings. This module does no I/O.
//!
//! The classic table has the length of that subsequence for each prefix of the first string (a row)
//! and each prefix of the second (a column). Neighboring columns differ by at most 1, so one bit
//! for each column is enough, and one addition computes 64 of them. This is the bit-vector
//! algorithm of Crochemore, Iliopoulos, Pinzon and Reid. A *strip* is a group of 64 columns.

const STRIP_COLUMNS: usize = u64::BITS as usize;

/// A part of the subsequence that is contiguous in both strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CommonSubstring {
    pub(crate) first_start: usize,
    pub(crate) second_start: usize,
    pub(crate) length: usize,
}

/// Returns the memory that [`common_substrings`] needs for strings of these lengths.
pub(crate) const fn table_bytes(first: usize, second: usize) -> usize {
    let words = first.saturating_mul(second.div_ceil(STRIP_COLUMNS));
    words.saturating_mul(size_of::<u64>()).saturating_add(first)
}

/// Returns the substrings of a longest common subsequence, from the last to the first. If there are
/// several such subsequences, this chooses the same one as Redis.
pub(crate) fn common_substrings(first: &[u8], second: &[u8]) -> Vec<CommonSubstring> {
    if first.is_empty() {
        return Vec::new();
    }
    let table = LengthTable::new(first, second);

    // These are the lengths of the prefixes that remain to be matched.
    let mut rows = first.len();
    let mut columns = second.len();
    let mut substrings = Vec::new();
    while rows > 0 && columns > 0 {
        let pairs = first.iter().take(rows).rev().zip(second.iter().take(columns).rev());
        let length = pairs.take_while(|(a, b)| a == b).count();

        if length > 0 {
            rows -= length;
            columns -= length;
            substrings.push(CommonSubstring { first_start: rows, second_start: columns, length });
        } else if table.grows_at(rows - 1, columns - 1) {
            rows -= 1;
        } else {
            columns -= 1;
        }
    }
    substrings
}

struct LengthTable {
    /// One word for each row of the first strip, then of the second strip, and so on. A clear bit
    /// means that its column has a greater length than the previous column.
    words: Vec<u64>,
    rows: usize,
}

impl LengthTable {
    fn new(first: &[u8], second: &[u8]) -> Self {
        let mut words = Vec::with_capacity(first.len() * second.len().div_ceil(STRIP_COLUMNS));
        // The addition in each row continues from one strip to the next.
        let mut carries = vec![false; first.len()];

        for strip in second.chunks(STRIP_COLUMNS) {
            let columns_by_byte = columns_by_byte(strip);
            let mut word = u64::MAX;

            for (byte, carry) in first.iter().zip(&mut carries) {
                let equal_columns = columns_by_byte.get(usize::from(*byte)).copied().unwrap_or(0);
                let (sum, next_carry) = word.carrying_add(word & equal_columns, *carry);
                word = sum | (word & !equal_columns);
                *carry = next_carry;
                words.push(word);
            }
        }
        Self { words, rows: first.len() }
    }

    /// Returns whether the subsequence would be shorter without the byte of this column.
    fn grows_at(&self, row: usize, column: usize) -> bool {
        let word = self.words.get(column / STRIP_COLUMNS * self.rows + row);
        word.is_some_and(|word| word & (1 << (column % STRIP_COLUMNS)) == 0)
    }
}

/// Returns a word for each possible byte, with a bit for each column that has this byte.
fn columns_by_byte(strip: &[u8]) -> [u64; 256] {
    let mut words = [0; 256];
    for (column, byte) in strip.iter().enumerate() {
        if let Some(word) = words.get_mut(usize::from(*byte)) {
            *word |= 1 << column;
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// Computes the length with the classic table, of which it keeps one row.
    fn classic_length(first: &[u8], second: &[u8]) -> usize {
        let mut row = vec![0; second.len() + 1];
        for a in first {
            let above = row.clone();
            for (column, b) in second.iter().enumerate() {
                let with_pair = above[column] + usize::from(a == b);
                row[column + 1] = with_pair.max(row[column]).max(above[column + 1]);
            }
        }
        row[second.len()]
    }

    #[test]
    fn substrings_form_a_longest_common_subsequence() {
        let mut random = StdRng::seed_from_u64(1);
        let lengths = [0, 1, 2, 63, 64, 65, 128, 300];

        for byte_max in [0, 1, 3, 255] {
            for pair in lengths.into_iter().flat_map(|a| lengths.map(|b| [a, b])) {
                let [first, second] = pair.map(|length| {
                    Vec::from_iter((0..length).map(|_| random.random_range(0..=byte_max)))
                });
                let substrings = common_substrings(&first, &second);

                let (mut first_rest, mut second_rest) = (&first[..], &second[..]);
                for substring in &substrings {
                    let in_first = &first_rest[substring.first_start..][..substring.length];
                    assert_eq!(
                        in_first,
                        &second_rest[substring.second_start..][..substring.length]
                    );
                    first_rest = &first_rest[..substring.first_start];
                    second_rest = &second_rest[..substring.second_start];
                }

                let length: usize = substrings.iter().map(|substring| substring.length).sum();
                assert_eq!(length, classic_length(&first, &second), "{pair:?} {byte_max}");
            }
        }
    }
}

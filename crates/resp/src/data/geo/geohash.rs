//! Converts between positions and the scores that Redis gives them.
//!
//! The grid has 2^26 columns from west to east, and as many rows from south to north. The highest
//! longitude and the highest latitude fall into one more column and row, which are the *edges*.

use super::position::{LATITUDE_MAX, LONGITUDE_MAX, Position};

/// The number of bits in a column or a row, except on the edges.
pub(super) const GRID_BITS: u32 = 26;
/// The column and the row of the edges.
pub(super) const EDGE: u32 = 1 << GRID_BITS;

pub(super) const LONGITUDES: Axis = Axis { degrees_max: LONGITUDE_MAX };
pub(super) const LATITUDES: Axis = Axis { degrees_max: LATITUDE_MAX };
/// Unlike a score, the text form of a geohash covers the poles.
const TEXT_LATITUDES: Axis = Axis { degrees_max: 90.0 };

const TEXT_ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
const BITS_PER_CHARACTER: u32 = 5;

/// A column and a row of the grid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Geohash {
    pub(super) column: u32,
    pub(super) row: u32,
}

impl Geohash {
    pub(crate) fn of(position: Position) -> Self {
        Self {
            column: LONGITUDES.index_of(position.longitude),
            row: LATITUDES.index_of(position.latitude),
        }
    }

    /// Accepts any score, because `ZADD` can store any. A fraction is dropped, and a score outside
    /// the range of `u64` becomes the nearest one inside.
    pub(crate) fn from_score(score: f64) -> Self {
        let bits = score as u64;
        Self { column: even_bits(bits >> 1), row: even_bits(bits) }
    }

    pub(crate) fn score(self) -> f64 {
        self.bits() as f64
    }

    /// Returns whether any valid position has this geohash.
    pub(crate) const fn is_valid(self) -> bool {
        self.column <= EDGE && self.row <= EDGE
    }

    /// Returns the center of the grid's square.
    pub(crate) fn position(self) -> Position {
        Position {
            longitude: LONGITUDES.center_of(self.column),
            latitude: LATITUDES.center_of(self.row),
        }
    }

    /// Returns the standard text form, with 11 characters.
    pub(crate) fn text(self) -> Vec<u8> {
        let position = self.position();
        let column = LONGITUDES.index_of(position.longitude);
        let row = TEXT_LATITUDES.index_of(position.latitude);
        let bits = Self { column, row }.bits();

        let mut text = Vec::new();
        let mut bits_left = 2 * GRID_BITS;
        while bits_left >= BITS_PER_CHARACTER {
            bits_left -= BITS_PER_CHARACTER;
            let digit = (bits >> bits_left) as usize % TEXT_ALPHABET.len();
            text.extend(TEXT_ALPHABET.get(digit));
        }

        // Two bits are left, but Redis always ends with a zero.
        text.push(b'0');
        text
    }

    pub(super) fn bits(self) -> u64 {
        (spread_bits(self.column) << 1) | spread_bits(self.row)
    }
}

/// Divides the degrees from `-degrees_max` to `degrees_max` into columns or rows.
#[derive(Clone, Copy)]
pub(super) struct Axis {
    degrees_max: f64,
}

impl Axis {
    /// Returns the degrees at which a column or row starts. The edge has no width.
    pub(super) fn start_of(self, index: u32) -> f64 {
        let fraction = f64::from(index.min(EDGE)) / f64::from(EDGE);
        fraction * (2.0 * self.degrees_max) - self.degrees_max
    }

    fn center_of(self, index: u32) -> f64 {
        (self.start_of(index) + self.start_of(index.saturating_add(1))) / 2.0
    }

    fn index_of(self, degrees: f64) -> u32 {
        let fraction = (degrees + self.degrees_max) / (2.0 * self.degrees_max);
        (fraction * f64::from(EDGE)) as u32
    }
}

/// Moves each bit to twice its position.
fn spread_bits(number: u32) -> u64 {
    (0..u32::BITS).map(|bit| u64::from((number >> bit) & 1) << (2 * bit)).sum()
}

/// Reverses `spread_bits`, and ignores the bits at odd positions.
fn even_bits(bits: u64) -> u32 {
    (0..u32::BITS).fold(0, |number, bit| number | (((bits >> (2 * bit)) as u32 & 1) << bit))
}

//! The cells into which a search divides the Earth. The only cell of *level* 0 is the whole grid,
//! and each further level splits every cell into four.

use std::ops::Range;

use super::{
    geohash::{EDGE, GRID_BITS, Geohash, LATITUDES, LONGITUDES},
    position::{Bounds, Position},
};

/// The level at which a cell has a single geohash.
pub(super) const LEVEL_MAX: u32 = GRID_BITS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GridCell {
    /// The southwestern corner, which has the lowest score in the cell.
    corner: Geohash,
    pub(super) level: u32,
}

impl GridCell {
    /// The cells for the highest latitude, the highest longitude, and both. They lie outside the
    /// grid, so they are no other cell's neighbors.
    pub(super) const EDGES: [Self; 3] = [
        Self { corner: Geohash { column: 0, row: EDGE }, level: 0 },
        Self { corner: Geohash { column: EDGE, row: 0 }, level: 0 },
        Self { corner: Geohash { column: EDGE, row: EDGE }, level: 0 },
    ];

    /// Returns the cell of the grid that contains a position, or touches it if it is on an edge.
    pub(super) fn around(position: Position, level: u32) -> Self {
        let side = EDGE >> level;
        let round_down = |index: u32| index.min(EDGE - 1) / side * side;

        let Geohash { column, row } = Geohash::of(position);
        Self { corner: Geohash { column: round_down(column), row: round_down(row) }, level }
    }

    /// Returns the cell that is this many cells to the east and north. The grid wraps around.
    pub(super) fn neighbor(self, east: i32, north: i32) -> Self {
        let side = self.side().cast_signed();
        let column = self.corner.column.wrapping_add_signed(east * side) % EDGE;
        let row = self.corner.row.wrapping_add_signed(north * side) % EDGE;
        Self { corner: Geohash { column, row }, ..self }
    }

    /// Returns the quarters that can contain positions, in the order of their scores.
    pub(super) fn quarters(self) -> impl DoubleEndedIterator<Item = Self> {
        let Geohash { column, row } = self.corner;
        let half = self.side() / 2;
        let corners = [
            Geohash { column, row },
            Geohash { column, row: row + half },
            Geohash { column: column + half, row },
            Geohash { column: column + half, row: row + half },
        ];

        let level = self.level + 1;
        let valid_corners = corners.into_iter().filter(|corner| corner.is_valid());
        valid_corners.map(move |corner| Self { corner, level })
    }

    /// Returns whether the cell is on an edge. Most of its scores are then invalid geohashes.
    pub(super) const fn is_on_edge(self) -> bool {
        self.corner.column == EDGE || self.corner.row == EDGE
    }

    pub(super) fn scores(self) -> Range<f64> {
        let start = self.corner.bits();
        let end = start + u64::from(self.side()).pow(2);

        // A score above 2^53 cannot be odd. Rounding both ends up selects the same scores.
        let round_up = |bits: u64| {
            let score = bits as f64;
            if (score as u64) < bits { score.next_up() } else { score }
        };
        round_up(start)..round_up(end)
    }

    pub(super) fn bounds(self) -> Bounds {
        let Geohash { column, row } = self.corner;
        Bounds {
            west: LONGITUDES.start_of(column),
            east: LONGITUDES.start_of(column + self.side()),
            south: LATITUDES.start_of(row),
            north: LATITUDES.start_of(row + self.side()),
        }
    }

    /// Returns the number of columns, which is also the number of rows.
    const fn side(self) -> u32 {
        EDGE >> self.level
    }
}

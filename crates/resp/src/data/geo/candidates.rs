//! Selects the members of a sorted set that a search must examine. They are given as ranges of
//! [ranks](crate::commands::collections).
//!
//! A search starts with the grid cell around its center and that cell's eight neighbors. These can
//! be far larger than the area. A sorted set can count the members of a cell without reading them,
//! so a crowded cell on the area's border is split, and its quarters outside the area are skipped.
//!
//! The size and the order of the first cells follow Redis. They determine the order of an unsorted
//! result, and which members `COUNT ANY` returns.

use std::ops::Range;

use super::{
    area::{Area, Shape},
    grid_cell::{GridCell, LEVEL_MAX},
    position::LATITUDE_MAX,
};
use crate::limits::GEO_BORDER_MEMBERS_MAX;

/// The first cells, as steps to the east and north from the center's cell.
const FIRST_CELLS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The length of the equator in the Mercator projection.
const GRID_WIDTH_METERS: f64 = 40_075_452.74;

/// Cells get narrower toward the poles, so a search starts one level lower beyond each of these.
const POLAR_LATITUDES: [f64; 2] = [66.0, 80.0];

pub(crate) struct Candidates {
    area: Area,
    /// The cells that remain to be searched. The last one is next.
    cells: Vec<GridCell>,
}

impl Candidates {
    pub(crate) fn new(area: Area) -> Self {
        let center = center_cell(&area);

        // The largest cells have the same neighbor on both sides.
        let mut cells = Vec::new();
        for (east, north) in FIRST_CELLS {
            let cell = center.neighbor(east, north);
            if !cells.contains(&cell) {
                cells.push(cell);
            }
        }

        cells.extend(GridCell::EDGES);
        cells.reverse();
        Self { area, cells }
    }

    /// Returns the next ranks to examine, or `None` at the end. `rank_of` must return the number of
    /// members below a score.
    pub(crate) fn next_ranks<E>(
        &mut self,
        mut rank_of: impl FnMut(f64) -> Result<u64, E>,
    ) -> Result<Option<Range<u64>>, E> {
        while let Some(cell) = self.cells.pop() {
            if !self.area.overlaps(cell.bounds()) {
                continue;
            }

            let scores = cell.scores();
            let ranks = rank_of(scores.start)?..rank_of(scores.end)?;
            if ranks.is_empty() {
                continue;
            }

            let is_crowded = ranks.end - ranks.start > GEO_BORDER_MEMBERS_MAX;
            if is_crowded && self.gains_from_splitting(cell) {
                self.cells.extend(cell.quarters().rev());
            } else {
                return Ok(Some(ranks));
            }
        }
        Ok(None)
    }

    /// Returns whether a cell has parts that the search could skip.
    fn gains_from_splitting(&self, cell: GridCell) -> bool {
        cell.level < LEVEL_MAX && (cell.is_on_edge() || !self.area.covers(cell.bounds()))
    }
}

/// Returns a cell around the center that covers the area together with its neighbors.
fn center_cell(area: &Area) -> GridCell {
    // At level 1, a cell and its neighbors are the whole grid.
    let mut cell = GridCell::around(area.center, estimate_level(area));
    while cell.level > 1 && !neighbors_cover(cell, area) {
        cell = GridCell::around(area.center, cell.level - 1);
    }
    cell
}

/// Returns a level whose cells are a little wider than the area.
fn estimate_level(area: &Area) -> u32 {
    let radius = match area.shape {
        Shape::Circle { radius } => radius,
        Shape::Box { half_width, half_height } => half_width.hypot(half_height),
    };
    let level_at_equator = (GRID_WIDTH_METERS / (2.0 * radius)).log2().ceil() - 1.0;

    let latitude = area.center.latitude.abs();
    let polar_levels = POLAR_LATITUDES.into_iter().filter(|polar| latitude > *polar).count();

    // The level of a radius of 0 is infinite, and the conversion saturates.
    let level = (level_at_equator - polar_levels as f64) as u32;
    level.clamp(1, LEVEL_MAX)
}

fn neighbors_cover(cell: GridCell, area: &Area) -> bool {
    let bounds = cell.bounds();
    let width = bounds.east - bounds.west;
    let height = bounds.north - bounds.south;

    // The longitudes may pass the date line, because the neighbors wrap around in the same way.
    let extent = area.extent();
    let west = area.center.longitude - extent.longitude;
    let east = area.center.longitude + extent.longitude;
    let south = (area.center.latitude - extent.latitude).max(-LATITUDE_MAX);
    let north = (area.center.latitude + extent.latitude).min(LATITUDE_MAX);

    bounds.west - width <= west
        && east <= bounds.east + width
        && bounds.south - height <= south
        && north <= bounds.north + height
}

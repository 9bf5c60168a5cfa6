//! The geometry behind the geo commands. This module does no I/O.
//!
//! A geo index is an ordinary sorted set whose scores are *geohashes*. A geohash interleaves the
//! bits of a column and a row in a grid over the Earth, so each square of the grid, at any
//! resolution, is one range of scores.

pub(crate) mod area;
pub(crate) mod candidates;
pub(crate) mod geohash;
mod grid_cell;
pub(crate) mod position;
#[cfg(test)]
mod tests;

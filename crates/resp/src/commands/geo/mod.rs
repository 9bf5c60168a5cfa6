//! The geo commands, which keep positions as the scores of a sorted set. `data/geo/` has the
//! geometry.

mod matches;
mod measures;
pub(super) mod members;
pub(super) mod search;
pub(super) mod search_options;

//! Tests commands that share a pipeline, a transaction or a commit.

mod contention;
pub(crate) mod durability;
mod near_limits;
mod neighbors;
mod sizes;
mod watch;

//! The store clock, which decides when entries expire, and the thread that deletes them.

pub(crate) mod clock_discipline;
pub(crate) mod store_clock;
pub(crate) mod sweeper;

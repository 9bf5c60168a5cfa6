//! The store clock, which decides when entries expire, and the thread that deletes them.

pub(crate) mod clock_discipline;
mod clock_persistence;
pub(crate) mod clock_record;
mod committer_call;
mod freezable_time;
pub(crate) mod store_clock;
pub(crate) mod sweeper;

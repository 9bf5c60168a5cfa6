//! Hides expired entries from readers, and reclaims their rows.

mod clock_monitor;
pub(crate) mod confirmation;
mod idempotency_pruner;
mod reclaim;
mod saved_time;
pub(crate) mod sweeper;
pub(crate) mod visibility;

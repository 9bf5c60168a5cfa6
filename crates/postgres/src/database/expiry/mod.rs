//! Hides expired entries from readers, and reclaims their rows.

mod clock_monitor;
pub(super) mod confirmation;
mod idempotency_pruner;
pub(super) mod sweeper;
pub(super) mod visibility;

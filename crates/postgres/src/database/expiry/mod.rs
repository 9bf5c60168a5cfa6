//! Hides expired entries from readers, and reclaims their rows. The store clock decides when an
//! entry expires (`store_clock.rs`).
//!
//! A writer reads the time before it locks a row. The row could therefore expire in between, and a
//! reader could see it as expired just before the writer commits a change that treats it as live.
//! Two rules keep expiry exact (C17):
//!
//! - After a writer has locked its rows and before it commits, it reads the time again. It starts
//!   over if a row that it treated as live has expired (`writes/commit.rs`).
//! - A reader that finds a recently expired row advances the saved time to the row's expiry time
//!   and takes a share lock on the row, which waits for any such writer. It treats the key as
//!   missing only if the revision is still the same (`confirmation.rs`).
//!
//! Neither rule is needed if the saved time has reached a row's expiry time and the row has been
//! expired for longer than any transaction can last. While the database is read-only, the rules
//! cannot be followed, and expiry depends only on the clock.
//!
//! An expired row that still needs these rules has *just expired* (`visibility.rs`). `sweeper.rs`
//! removes expired rows in the background.

pub(super) mod clock_keeper;
mod clock_monitor;
pub(super) mod confirmation;
pub(super) mod gauges;
mod idempotency_pruner;
pub(super) mod saved_time;
pub(super) mod sweeper;
pub(super) mod visibility;

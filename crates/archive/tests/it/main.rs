//! The archive of a real store, on a storage that fails, counts and stalls, and by a clock that the test sets.

mod harness;
mod outages;
mod point_in_time;
mod retention;
mod snapshots;
mod storage;
mod verification;

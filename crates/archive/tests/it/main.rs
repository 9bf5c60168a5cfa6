//! The archive of a real store, on a storage that fails, counts and stalls, and by a clock that the test sets.

mod moments;
mod outages;
mod retention;
mod rig;
mod snapshots;
mod storage;
mod verification;

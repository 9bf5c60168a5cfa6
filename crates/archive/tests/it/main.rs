//! Integration tests that archive a real store, using a manual clock and an object store that can
//! fail, stall and count requests.

mod harness;
mod outages;
mod point_in_time;
mod retention;
mod snapshots;
mod storage;
mod verification;

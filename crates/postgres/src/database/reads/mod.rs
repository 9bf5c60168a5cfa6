//! Reads entries. Each kind of read has its own type:
//!
//! - `KeyReader` reads one key (`single_key.rs`).
//! - `MultiKeyReader` reads several keys as of one point in time (`several_keys.rs`).
//! - `RangeReader` reads one page of a key range (`range/mod.rs`).
//! - `Snapshots` begins a transaction that several multi-key reads and range reads share
//!   (`snapshot.rs`).
//!
//! A row that has just expired does not prove that its key is missing, so each reader confirms the
//! expiry first (`expiry/mod.rs`).

pub(super) mod last_writes;
mod queue;
pub(super) mod range;
pub(super) mod several_keys;
pub(super) mod single_key;
pub(super) mod snapshot;

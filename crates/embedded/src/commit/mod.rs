//! Group commit. Batches are queued for a single thread (`worker.rs`), which evaluates them in
//! groups against the current state. Each group produces one record in the commit log.

pub(crate) mod bulk_gate;
pub(crate) mod committer;
pub(crate) mod delivery;
pub(crate) mod evaluate_group;
pub(crate) mod group_changes;
pub(crate) mod job;
pub(crate) mod progress;
pub(crate) mod queue;
mod worker;

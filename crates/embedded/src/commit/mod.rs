//! Group commit. Batches are queued for a single thread (`committer.rs`), which passes them to the
//! engine in groups. Each group produces one record in the commit log.

pub(crate) mod bulk_gate;
pub(crate) mod committer;
pub(crate) mod job;
pub(crate) mod progress;
pub(crate) mod queue;

//! Group commit: batches queue for one thread (`committer.rs`), which evaluates a group of them against the state. What they did is one
//! record of the commit log.

pub(crate) mod committer;
pub(crate) mod delivery;
pub(crate) mod evaluate_group;
pub(crate) mod progress;
pub(crate) mod queue;
pub(crate) mod recent_changes;
pub(crate) mod restore;

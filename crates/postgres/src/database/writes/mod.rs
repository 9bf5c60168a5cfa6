//! Writes entries.

mod claim;
mod commit;
mod commit_outcome;
mod dispatcher;
mod group;
mod group_builder;
mod holds;
mod key_set;
mod parameters;
mod patched_values;
mod plan;
mod planned_key;
pub(crate) mod queue;
mod queued_batch;
mod restore;
mod scheduler;
mod snapshot;
mod snapshot_request;
mod upsert;
mod write_request;

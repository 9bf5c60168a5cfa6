//! Writes entries.

mod claim;
mod commit;
mod dispatcher;
pub(super) mod group;
mod holds;
mod parameters;
mod patched_values;
mod plan;
mod planned_key;
pub(super) mod queue;
pub(super) mod restore;
mod scheduler;
mod snapshot;
mod upsert;

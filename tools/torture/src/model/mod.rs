//! The concurrent model test. It checks that a reply never depends on what shares its commit.
//!
//! Clients on all nodes and both protocols use a few keys that are often empty or missing, so that
//! their writes often cancel out. They write no markers, because any lasting write in the same
//! commit would hide such a fault.
//!
//! `commands` lists what they send, and `load` records the replies.
//! `verdict` then searches for an order in which the sequential model in `keyspace` gives the same
//! replies.

mod client;
mod commands;
mod episode;
mod field_ttls;
mod keyspace;
mod load;
mod reclaiming;
mod runs;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use load::{ModelLoad, ModelPlan, TEAM_CLIENTS};
pub(crate) use runs::{
    ModelCommand, PeerResetsCommand, RESET_HOLD, RESETS_PER_ROUND, run, run_embedded,
    run_full_disk, run_resets,
};
pub(crate) use verdict::ModelStats;

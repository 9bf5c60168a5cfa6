//! Cluster membership: forming a cluster, changing its members, and excluding a node whose log has
//! diverged.

pub(crate) mod changes;
mod divergence;
pub(crate) mod exclusion;
mod formation;
mod upgrade_gate;

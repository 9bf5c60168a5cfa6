//! Health monitoring: each node polls its peers and reports its own status and the status of the
//! cluster.

mod clock_correction;
mod cluster_view;
pub(crate) mod contacts;
mod disk;
mod eligibility;
mod exclusion_check;
pub(crate) mod gauges;
pub(crate) mod monitor;
mod polls;
mod quorum_space;
mod status;

//! Health monitoring: each node polls its peers and reports its own status and the status of the
//! cluster.

pub(crate) mod contacts;
pub(crate) mod monitor;
pub(crate) mod node_status;
mod polls;
mod quorum_space;
mod status;

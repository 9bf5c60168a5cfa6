//! Health monitoring: each node polls its peers and reports its own status and the status of the cluster.

pub(crate) mod contacts;
pub(crate) mod introduction;
pub(crate) mod monitor;
mod polls;
mod status;

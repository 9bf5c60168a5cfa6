//! Helpers that start servers, cluster nodes and browsers for the other tests.

pub(crate) mod backend;
pub(crate) mod chromium;
pub(crate) mod cluster_nodes;
pub(crate) mod collections;
pub(crate) mod deployments;
pub(crate) mod expiring_hashes;
pub(crate) mod libraries;
pub(crate) mod list_proxy;
pub(crate) mod noise;
pub(crate) mod resp_client;
pub(crate) mod running;
pub(crate) mod volume;

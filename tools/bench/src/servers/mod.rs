//! Starts kvstore and its peers. All of them sync their writes before they reply.

mod cgroup;
pub(crate) mod http;
pub(crate) mod kvstore;
pub(crate) mod peers;
mod server;

pub(crate) use self::{cgroup::Cgroup, server::BenchServer};

//! Tests of the cache against a real Redis server. They check that it saves database reads, and
//! that no Redis failure is visible to readers or writers.

pub(crate) mod backing_store;
pub(crate) mod conformance;
mod fenced;
mod foreign;
pub(crate) mod node;
mod over_postgres;
pub(crate) mod redis;
mod unavailable;

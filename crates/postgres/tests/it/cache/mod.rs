//! The cache over real Redis: what it saves, and that no fault of Redis is seen by a reader or a writer.

pub(crate) mod backing_store;
pub(crate) mod conforms;
mod fenced;
mod foreign;
pub(crate) mod node;
mod over_postgres;
pub(crate) mod redis;
mod speed;
mod unavailable;

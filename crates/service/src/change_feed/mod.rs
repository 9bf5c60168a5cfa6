//! The change feed for clients.

pub(crate) mod changes;

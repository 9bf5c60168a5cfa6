//! Runs a group of commands against the service, on this node or on the leader.

pub(crate) mod bulk_delete;
pub(crate) mod forwarding;
pub(crate) mod forwarding_codec;
pub(crate) mod reads;
pub(crate) mod transaction;
pub(crate) mod writes;

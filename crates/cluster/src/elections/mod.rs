//! Changes of the leader: starting an election, and transferring the leadership to another node.

pub(crate) mod timer;
pub(crate) mod transfer;

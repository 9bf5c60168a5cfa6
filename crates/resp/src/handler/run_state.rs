//! The state that commands share while they run together, in one transaction or in one read.

use kvstore_service::DeletionAudit;

use crate::{
    data::hash::cache::HashCache,
    node::{channels::CountedReceivers, memory_meter::MemoryMeter},
};

#[derive(Default)]
pub(crate) struct RunState {
    pub(crate) hashes: HashCache,
    /// The memory used by the replies so far.
    pub(crate) meter: MemoryMeter,
    /// The subscriptions that `PUBLISH` has counted as receivers. They cannot end until this value
    /// is dropped.
    pub(crate) counted: CountedReceivers,
    /// Set if the command removes a range that is too large for one transaction.
    pub(crate) removal: Option<RemovalBatch>,
    pub(crate) origin: CommandOrigin,
    /// Whether a command has used the state of this node.
    pub(crate) uses_node: bool,
    /// Whether a forwarded transaction was interrupted because it needs the node of its client.
    pub(crate) needs_origin: bool,
    /// Whether the running operation is a script or a `MULTI` block.
    pub(crate) is_compound: bool,
    /// Whether the running command is a script, or was called by one.
    pub(crate) is_in_script: bool,
    /// The result of `TIME`, once the running script or `MULTI` block has asked for it.
    pub(crate) time_micros: Option<i64>,
    /// The number of commands that have written, including those that scripts called.
    pub(crate) writes: usize,
    /// Whether one of those commands can do more than remove data.
    pub(crate) has_added: bool,
    /// Whether a script or a `MULTI` block has flushed any keys.
    pub(crate) has_flushed: bool,
    /// The changes of function libraries that have not been rolled back.
    pub(crate) library_audits: Vec<DeletionAudit>,
    /// The size of the replies to the commands and scripts that only read.
    pub(crate) read_reply_bytes: usize,
}

/// The origin of a transaction. The leader declines a forwarded one that needs the client's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum CommandOrigin {
    #[default]
    Client,
    Follower,
    /// It has conflicted on the follower, so `PUBLISH` and large reads may run on the leader.
    FollowerAfterConflict,
}

/// One of the transactions that together remove a large range of elements.
pub(crate) struct RemovalBatch {
    pub(crate) elements_left: u64,
    /// Whether the command must be repeated.
    pub(crate) is_incomplete: bool,
    /// The start and stop indexes for the next batch, if the command takes indexes. A negative
    /// index stays negative, so that it still counts from the end. Two concurrent commands that
    /// each trim a list to its last N elements therefore still leave N elements.
    pub(crate) indexes: Option<[i64; 2]>,
}

//! The state that commands share while they run together, in one transaction or in one read.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use kvstore_service::DeletionAudit;

use super::side_effects::PostponedEffects;
use crate::node::{channels::CountedReceivers, memory_meter::MemoryMeter};

#[derive(Default)]
pub(crate) struct RunState {
    /// The memory used by the replies so far.
    pub(crate) meter: MemoryMeter,
    /// The subscriptions that `PUBLISH` has counted as receivers. They cannot end until this value
    /// is dropped.
    pub(crate) counted: CountedReceivers,
    /// Set if the command removes a range that is too large for one transaction.
    pub(crate) removal: Option<RemovalBatch>,
    pub(crate) node_use: NodeUse,
    pub(crate) operation: CurrentOperation,
    pub(crate) effects: Effects,
    pub(crate) postponed: PostponedEffects,
}

/// The changes that the commands have made so far, beyond the writes that the view holds.
#[derive(Default)]
pub(crate) struct Effects {
    /// The number of commands that have written, including those that scripts called.
    writes: usize,
    /// Whether one of those commands can do more than remove data.
    has_added: bool,
    /// Whether a script or a `MULTI` block has flushed any keys.
    has_flushed: bool,
    /// The changes of function libraries that have not been rolled back.
    library_audits: Vec<DeletionAudit>,
    /// The size of the replies to the commands and scripts that only read.
    read_reply_bytes: usize,
}

impl Effects {
    pub(crate) const fn count_write(&mut self) {
        self.writes += 1;
    }

    pub(crate) const fn writes(&self) -> usize {
        self.writes
    }

    /// Records that a write may have added data, so that a full disk rejects the transaction.
    pub(crate) const fn record_addition(&mut self) {
        self.has_added = true;
    }

    pub(crate) const fn has_added(&self) -> bool {
        self.has_added
    }

    pub(crate) const fn record_flush(&mut self) {
        self.has_flushed = true;
    }

    pub(crate) const fn has_flushed(&self) -> bool {
        self.has_flushed
    }

    pub(crate) fn add_audit(&mut self, audit: DeletionAudit) {
        self.library_audits.push(audit);
    }

    pub(crate) const fn audit_count(&self) -> usize {
        self.library_audits.len()
    }

    /// Drops the audits after the first `count`, because their changes have been rolled back.
    pub(crate) fn drop_audits_after(&mut self, count: usize) {
        self.library_audits.truncate(count);
    }

    pub(crate) fn take_audits(&mut self) -> Vec<DeletionAudit> {
        std::mem::take(&mut self.library_audits)
    }

    pub(crate) const fn count_read_reply(&mut self, bytes: usize) {
        self.read_reply_bytes += bytes;
    }

    pub(crate) const fn read_reply_bytes(&self) -> usize {
        self.read_reply_bytes
    }
}

/// The properties of an operation that its commands may need.
#[derive(Default)]
pub(crate) struct CurrentOperation {
    is_compound: bool,
    is_in_script: bool,
    /// The result of `TIME`, once the operation has asked for it.
    time_micros: Option<i64>,
    /// Each script in the operation derives its seed from this value, and replaces it.
    random_seed: Option<u64>,
}

impl CurrentOperation {
    pub(crate) const fn begin(&mut self, is_compound: bool) {
        self.is_compound = is_compound;
        self.time_micros = None;
    }

    pub(crate) const fn begin_command(&mut self, is_script: bool) {
        self.is_in_script = is_script;
    }

    /// Sets a value that is the same in every attempt to run the operation. If a repeated script drew
    /// new numbers, it would favor those with which it is not repeated.
    pub(crate) const fn set_random_seed(&mut self, seed: u64) {
        self.random_seed = Some(seed);
    }

    /// Returns the seed for the random numbers of the operation's next script.
    pub(crate) fn next_random_seed(&mut self) -> u64 {
        let previous = self.random_seed.unwrap_or_else(rand::random);
        *self.random_seed.insert(FixedState::default().hash_one(previous))
    }

    /// Returns whether the operation is a script or a `MULTI` block.
    pub(crate) const fn is_compound(&self) -> bool {
        self.is_compound
    }

    /// Returns whether the running command is a script, or was called by one.
    pub(crate) const fn is_in_script(&self) -> bool {
        self.is_in_script
    }

    /// Returns the same time to all commands of the operation. The first of them calls `read_clock`.
    pub(crate) fn time_micros(&mut self, read_clock: impl FnOnce() -> i64) -> i64 {
        *self.time_micros.get_or_insert_with(read_clock)
    }
}

/// Whether the commands depend on the state of the node that their client is connected to.
#[derive(Default)]
pub(crate) struct NodeUse {
    origin: CommandOrigin,
    is_used: bool,
    needs_origin: bool,
}

impl NodeUse {
    pub(crate) const fn new(origin: CommandOrigin) -> Self {
        Self { origin, is_used: false, needs_origin: false }
    }

    /// Records that a command uses the state of this node. Returns `false` if the transaction has
    /// been forwarded and the command needs the node of its client.
    pub(crate) const fn try_claim(&mut self, is_publication: bool) -> bool {
        match self.origin {
            CommandOrigin::Client => self.is_used = true,
            // A transaction that has conflicted on its follower may publish on the leader.
            CommandOrigin::FollowerAfterConflict if is_publication => {}
            CommandOrigin::Follower | CommandOrigin::FollowerAfterConflict => {
                self.needs_origin = true;
                return false;
            }
        }
        true
    }

    /// Forgets the earlier commands' uses, so that [`Self::is_used`] describes only the next script.
    pub(crate) const fn begin_script(&mut self) {
        self.is_used = false;
    }

    pub(crate) const fn is_used(&self) -> bool {
        self.is_used
    }

    /// Returns whether a forwarded transaction was interrupted because it needs the client's node.
    pub(crate) const fn needs_origin(&self) -> bool {
        self.needs_origin
    }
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

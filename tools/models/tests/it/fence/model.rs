//! The parameters of the model and the actions that it can take.

use super::state::{FenceModelState, RedisData, RedisInstanceId};

/// The safeguard that is deliberately omitted from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FenceFlaw {
    None,
    FillsWithoutToken,
    SkipsInvalidationMarker,
    SkipsLeaseWait,
    TrustsExpiredLease,
    UsesEpochAtFillTime,
    SkipsInstanceCheck,
    OpensWithoutAgreement,
    AgreesDespiteUnprotectedWrites,
    AgreesTwiceInOneEpoch,
    SkipsLeaseWaitOnNewInstance,
    TrustsEntriesFromPreviousServer,
    KeepsStateFromPreviousServer,
    TrustsProtectionFromPreviousServer,
    WritesBeforeJoining,
    ReadsBeforeJoining,
    BypassesFence,
}

/// The standby that takes over if the database server fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standby {
    None,
    /// A standby that is missing the most recent writes.
    Lagging,
}

/// The initial state of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FenceInitialState {
    /// The fence is open and both nodes are running.
    Open,
    /// The fence is either open or has just been closed.
    OpenOrClosed,
    /// Like `OpenOrClosed`, but one node runs without Redis.
    WithNonCachingNode,
}

/// The model, with its bounds and an optional deliberate flaw.
#[derive(Debug, Clone)]
pub(super) struct FenceModel {
    pub(super) flaw: FenceFlaw,
    pub(super) initial_state: FenceInitialState,
    pub(super) standby: Standby,
    pub(super) writes: usize,
    pub(super) reads: u8,
    pub(super) faults: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FenceAction {
    // Fence operations in the backing store.
    ReadFence(usize),
    LeaseExpires(usize),
    Agree(usize),
    SendAgreement(usize),
    OpenFence(usize),
    CloseForNewInstance(usize),
    // Connections to Redis.
    Connect(usize),
    // The steps of a write. The first index identifies the write, and the second identifies its
    // node.
    BeginWrite(usize, usize),
    SetMarker(usize),
    MarkerFails(usize),
    CloseFence(usize),
    FinishLeaseWait(usize),
    TimeOut(usize),
    Commit(usize),
    RemoveMarker(usize),
    SetMarkerAgain(usize),
    // The steps of a read.
    SendLookup(usize),
    ExecuteLookup(usize),
    ReceiveReply(usize),
    AcquireToken(usize),
    TokenExpires,
    Fetch(usize),
    Fill(usize),
    // Faults.
    LoseMarkerReply(usize),
    Flush,
    Restart,
    SwitchRedis(usize),
    Failover,
}

impl FenceModel {
    /// Returns the Redis data that a script can access through this connection, or `None` if the
    /// instance has changed.
    pub(super) fn script_target<'a>(
        &self,
        state: &'a mut FenceModelState,
        connection: RedisInstanceId,
    ) -> Option<&'a mut RedisData> {
        state.data(connection).filter(|data| {
            data.instance == Some(connection) || self.flaw == FenceFlaw::SkipsInstanceCheck
        })
    }
}

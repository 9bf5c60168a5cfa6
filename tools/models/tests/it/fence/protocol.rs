//! Defines the initial states, the enabled steps and the properties of the protocol. Each step is
//! one action that happens atomically in a single component.

use stateright::{Model, Property};

use super::{
    faults::break_redis,
    model::{FenceAction, FenceFlaw, FenceInitialState, FenceModel, Standby},
    state::{FenceModelState, NODES, ReadState, WRITES},
};

/// Bounds the search in flawed models, because some flaws close and reopen the fence forever. The
/// correct protocol is checked without this bound.
const FLAWED_EPOCHS_MAX: u8 = 6;

impl Model for FenceModel {
    type State = FenceModelState;
    type Action = FenceAction;

    fn init_states(&self) -> Vec<FenceModelState> {
        let open = FenceModelState::initial(self.reads, self.faults);
        match self.initial_state {
            FenceInitialState::Open => vec![open],
            FenceInitialState::OpenOrClosed => vec![open.with_closed_fence(), open],
            FenceInitialState::WithNonCachingNode => {
                let open = open.with_non_caching_node();
                vec![open.with_closed_fence(), open]
            }
        }
    }

    fn actions(&self, state: &FenceModelState, actions: &mut Vec<FenceAction>) {
        use FenceAction::*;
        // If no reads remain and none is waiting for a cache reply, no later state can contain a
        // stale read.
        let awaits_reply = |read: ReadState| {
            matches!(read, ReadState::LookupSent { .. } | ReadState::ReplySent { .. })
        };
        if state.reads_left == 0 && !state.nodes.iter().any(|node| awaits_reply(node.read)) {
            return;
        }
        for node in 0..NODES {
            actions.extend(
                [
                    ReadFence,
                    LeaseExpires,
                    Agree,
                    SendAgreement,
                    OpenFence,
                    CloseForNewInstance,
                    Connect,
                ]
                .map(|action| action(node)),
            );
            actions.extend(
                [SendLookup, ExecuteLookup, ReceiveReply, AcquireToken, Fetch, Fill]
                    .map(|action| action(node)),
            );
            if state.faults_left > 0 {
                actions.push(SwitchRedis(node));
            }
        }
        for write in 0..WRITES {
            actions.extend((0..NODES).map(|node| BeginWrite(write, node)));
            actions.extend(
                [
                    SetMarker,
                    MarkerFails,
                    CloseFence,
                    FinishLeaseWait,
                    Commit,
                    RemoveMarker,
                    SetMarkerAgain,
                ]
                .map(|action| action(write)),
            );
            if state.faults_left > 0 {
                actions.extend([LoseMarkerReply(write), TimeOut(write)]);
            }
        }
        if state.faults_left > 0 {
            actions.extend([Flush, Restart]);
            actions.extend((self.standby == Standby::Lagging).then_some(Failover));
        }
        actions.push(TokenExpires);
    }

    fn next_state(&self, last: &FenceModelState, action: FenceAction) -> Option<FenceModelState> {
        let mut state = *last;
        let applied = match action {
            FenceAction::BeginWrite(..)
            | FenceAction::SetMarker(_)
            | FenceAction::MarkerFails(_)
            | FenceAction::CloseFence(_)
            | FenceAction::FinishLeaseWait(_)
            | FenceAction::TimeOut(_)
            | FenceAction::Commit(_)
            | FenceAction::RemoveMarker(_)
            | FenceAction::SetMarkerAgain(_)
            | FenceAction::LoseMarkerReply(_) => self.write(&mut state, action),
            FenceAction::SendLookup(node)
            | FenceAction::ExecuteLookup(node)
            | FenceAction::ReceiveReply(node)
            | FenceAction::AcquireToken(node) => self.read(&mut state, action, node),
            FenceAction::Fetch(node) | FenceAction::Fill(node) => {
                self.fill(&mut state, action, node)
            }
            FenceAction::Flush | FenceAction::Restart | FenceAction::SwitchRedis(_) => {
                break_redis(&mut state, action)
            }
            FenceAction::Failover => self.fail_over(&mut state),
            _ => self.maintain_fence(&mut state, action),
        };
        // Ignore actions that do not change the state.
        (applied.is_some() && state != *last).then(|| state.canonicalize())
    }

    fn within_boundary(&self, state: &FenceModelState) -> bool {
        self.flaw == FenceFlaw::None || state.fence.epoch <= FLAWED_EPOCHS_MAX
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no read is stale", |_, state: &FenceModelState| !state.stale),
            Property::sometimes(
                "the cache serves hits again after a fault",
                |_, state: &FenceModelState| {
                    let payload = Some((state.fence.server_epoch(), state.value));
                    let is_cached = state.redis.iter().any(|redis| {
                        redis.data.instance == Some(state.fence.instance)
                            && redis.data.payload == payload
                    });
                    let serves_hits = state.fence.open
                        && state.fence.epoch > 2
                        && is_cached
                        && state.value > 0
                        && state.faults_left == 0;
                    // The cache never serves hits while a node without Redis is running, so the
                    // property counts as satisfied in that case.
                    serves_hits || state.nodes.iter().any(|node| !node.has_redis)
                },
            ),
        ]
    }
}

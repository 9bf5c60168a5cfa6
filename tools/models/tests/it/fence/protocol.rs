//! Defines the initial states, the enabled steps and the properties of the protocol. Each step is
//! one action that happens atomically in a single component.

use stateright::{Model, Property};

use super::{
    faults::break_redis,
    model::{Action, FenceModel, Flaw, InitialState, Standby},
    state::{NODES, ReadState, State, WRITES},
};

/// Bounds the search in flawed models, because some flaws close and reopen the fence forever. The
/// correct protocol is checked without this bound.
const FLAWED_EPOCHS_MAX: u8 = 6;

impl Model for FenceModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let open = State::initial(self.reads, self.faults);
        match self.initial_state {
            InitialState::Open => vec![open],
            InitialState::OpenOrClosed => vec![open.with_closed_fence(), open],
            InitialState::WithNonCachingNode => {
                let open = open.with_non_caching_node();
                vec![open.with_closed_fence(), open]
            }
        }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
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
                    ResetMarker,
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

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = *last;
        let applied = match action {
            Action::BeginWrite(..)
            | Action::SetMarker(_)
            | Action::MarkerFails(_)
            | Action::CloseFence(_)
            | Action::FinishLeaseWait(_)
            | Action::TimeOut(_)
            | Action::Commit(_)
            | Action::RemoveMarker(_)
            | Action::ResetMarker(_)
            | Action::LoseMarkerReply(_) => self.write(&mut state, action),
            Action::SendLookup(node)
            | Action::ExecuteLookup(node)
            | Action::ReceiveReply(node)
            | Action::AcquireToken(node) => self.read(&mut state, action, node),
            Action::Fetch(node) | Action::Fill(node) => self.fill(&mut state, action, node),
            Action::Flush | Action::Restart | Action::SwitchRedis(_) => {
                break_redis(&mut state, action)
            }
            Action::Failover => self.fail_over(&mut state),
            _ => self.maintain_fence(&mut state, action),
        };
        // Ignore actions that do not change the state.
        (applied.is_some() && state != *last).then(|| state.canonicalize())
    }

    fn within_boundary(&self, state: &State) -> bool {
        self.flaw == Flaw::None || state.fence.epoch <= FLAWED_EPOCHS_MAX
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no read is stale", |_, state: &State| !state.stale),
            Property::sometimes("the cache serves hits again after a fault", |_, state: &State| {
                let payload = Some((state.fence.era(), state.value));
                let is_cached = state.redis.iter().any(|redis| {
                    redis.data.instance == Some(state.fence.instance)
                        && redis.data.payload == payload
                });
                let serves_hits = state.fence.open
                    && state.fence.epoch > 2
                    && is_cached
                    && state.value > 0
                    && state.faults_left == 0;
                // The cache never serves hits while a node without Redis is running.
                serves_hits || state.nodes.iter().any(|node| !node.has_redis)
            }),
        ]
    }
}

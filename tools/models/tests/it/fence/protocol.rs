//! The steps of the protocol. Each is one action: what happens in one place, at once.

use stateright::{Model, Property};

use super::{
    Flaw, InitialState, Standby,
    faults::break_redis,
    state::{
        Agreement, Era, FenceRow, Instance, NODES, ReadState, RedisData, State, WRITES, WriteState,
    },
};

/// The model, with its bounds, and perhaps a deliberate fault.
#[derive(Debug, Clone)]
pub(super) struct FenceModel {
    pub(super) flaw: Flaw,
    pub(super) initial_state: InitialState,
    pub(super) standby: Standby,
    pub(super) writes: usize,
    pub(super) reads: u8,
    pub(super) faults: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    // The backing store.
    ReadFence(usize),
    LeaseExpires(usize),
    Agree(usize),
    SendAgreement(usize),
    OpenFence(usize),
    CloseForNewInstance(usize),
    // Links.
    Connect(usize),
    // A write: which one, and of which node.
    BeginWrite(usize, usize),
    SetMarker(usize),
    MarkerFails(usize),
    CloseFence(usize),
    FinishLeaseWait(usize),
    TimeOut(usize),
    Commit(usize),
    RemoveMarker(usize),
    ResetMarker(usize),
    // A read.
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

/// Where a search for a flaw ends: with some of them the fence is closed and opened for ever. The protocol itself has no such boundary.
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
        // Nobody reads any more, or waits for an answer of the cache: nothing that follows can be stale.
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
        // An action that changes nothing is none.
        (applied.is_some() && state != *last).then(|| state.canonicalize())
    }

    fn within_boundary(&self, state: &State) -> bool {
        self.flaw == Flaw::None || state.fence.epoch <= FLAWED_EPOCHS_MAX
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "no read is older than what was told before it began",
                |_, state: &State| !state.stale,
            ),
            Property::sometimes("the cache answers again after a fault", |_, state: &State| {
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
                // Beside a node without Redis it never does.
                serves_hits || state.nodes.iter().any(|node| !node.has_redis)
            }),
        ]
    }
}

impl FenceModel {
    /// The keeper's steps, and those that nobody does.
    fn maintain_fence(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::ReadFence(index) => self.observe_fence(state, index),
            Action::LeaseExpires(index) => state.nodes[index].has_lease = false,
            Action::Agree(index) => {
                let node = &state.nodes[index];
                let instance = node.connection.filter(|_| !node.observed.open && node.joined)?;
                let agreement = Agreement { epoch: node.observed.epoch, instance };
                let mut own_writes = state
                    .writes
                    .iter()
                    .filter_map(|write| write.in_flight())
                    .filter(|(owner, _)| usize::from(*owner) == index);
                let all_protected =
                    own_writes.all(|(_, protected_by)| protected_by == Some(instance));
                if node.agreed == Some(agreement)
                    || !(all_protected || self.flaw == Flaw::AgreesDespiteUnprotectedWrites)
                {
                    return None;
                }
                // It has agreed to another instance: marks were set there since.
                if node.agreed.is_some_and(|agreed| agreed.epoch >= agreement.epoch)
                    && self.flaw != Flaw::AgreesTwiceInOneEpoch
                {
                    return None;
                }
                state.nodes[index].closed_epoch = None;
                state.nodes[index].agreed = Some(agreement);
            }
            Action::SendAgreement(index) => {
                let node = &state.nodes[index];
                // The first beat on another server may carry what was agreed to before. That is taken back by the next.
                let (agreed, is_new_server) =
                    (node.agreed, node.observed.server != state.fence.server);
                state.rows[index] = agreed.map_or(FenceRow::Waiting, FenceRow::Agreed);
                if is_new_server {
                    self.observe_fence(state, index);
                }
                state.nodes[index].joined |= agreed.is_none() || !is_new_server;
            }
            Action::OpenFence(index) => {
                let agreement = state.nodes[index].agreed?;
                let agrees =
                    |row: &FenceRow| [FenceRow::Missing, FenceRow::Agreed(agreement)].contains(row);
                let all = state.rows.iter().all(agrees) || self.flaw == Flaw::OpensWithoutAgreement;
                if state.fence.open || state.fence.epoch != agreement.epoch || !all {
                    return None;
                }
                state.fence.epoch += 1;
                state.fence.open = true;
                state.fence.instance = agreement.instance;
                self.observe_fence(state, index);
            }
            Action::CloseForNewInstance(index) => {
                let node = &state.nodes[index];
                let connection = node.connection?;
                let fence_names_other_instance =
                    node.observed.open && connection != node.observed.instance;
                let agreed_to_other_instance = node.agreed.is_some_and(|agreed| {
                    agreed.epoch >= node.observed.epoch && agreed.instance != connection
                });
                if !(fence_names_other_instance || agreed_to_other_instance)
                    || node.closed_epoch.is_some()
                {
                    return None;
                }
                self.close(state, index);
            }
            Action::Connect(index) => {
                if state.nodes[index].connection.is_some() || !state.nodes[index].has_redis {
                    return None;
                }
                state.nodes[index].connection = Some(connect(state, index));
            }
            Action::TokenExpires => {
                state.redis.iter_mut().for_each(|redis| redis.data.token = None)
            }
            _ => return None,
        }
        Some(())
    }

    fn write(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::BeginWrite(index, node) => {
                // Writes are told apart by their places alone, so they begin in order.
                if index >= self.writes
                    || state.writes[index] != WriteState::None
                    || (index > 0 && state.writes[index - 1] == WriteState::None)
                {
                    return None;
                }
                let owner = &state.nodes[node];
                // What is brought under cover at another server's fence is not written here; nor is anything before its node has joined.
                let is_current_server = owner.observed.server == state.fence.server
                    || self.flaw == Flaw::TrustsProtectionFromPreviousServer;
                if !is_current_server || !(owner.joined || self.flaw == Flaw::WritesBeforeJoining) {
                    return None;
                }
                let is_usable = |connection: &Instance| {
                    if owner.observed.open {
                        owner.observed.instance == *connection
                    } else {
                        owner.agreed.is_none_or(|agreed| {
                            agreed.epoch < owner.observed.epoch || agreed.instance == *connection
                        })
                    }
                };
                let node = node as u8;
                state.writes[index] = match owner.connection.filter(is_usable) {
                    Some(connection) if self.flaw == Flaw::SkipsInvalidationMarker => {
                        WriteState::Ready { node, protected_by: Some(connection) }
                    }
                    Some(connection) => {
                        let instance_changed = !owner.observed.open
                            && owner.observed.instance != connection
                            && self.flaw != Flaw::SkipsLeaseWaitOnNewInstance;
                        WriteState::SettingMarker {
                            node,
                            connection,
                            wait_epoch: instance_changed.then_some(owner.observed.epoch),
                        }
                    }
                    None if self.flaw == Flaw::BypassesFence && !owner.has_redis => {
                        WriteState::Ready { node, protected_by: None }
                    }
                    None => WriteState::Unprotected { node, protected_by: None },
                };
            }
            Action::SetMarker(index) | Action::LoseMarkerReply(index) => {
                let WriteState::SettingMarker { node, connection, wait_epoch } =
                    state.writes[index]
                else {
                    return None;
                };
                let data = self.script_target(state, connection)?;
                data.payload = None;
                data.token = None;
                data.markers |= 1 << index;
                state.writes[index] = match wait_epoch {
                    Some(closed_epoch) => {
                        WriteState::Waiting { node, protected_by: Some(connection), closed_epoch }
                    }
                    None => WriteState::Ready { node, protected_by: Some(connection) },
                };
                if matches!(action, Action::LoseMarkerReply(_)) {
                    state.faults_left -= 1;
                    state.nodes[usize::from(node)].connection = None;
                    state.writes[index] =
                        WriteState::Unprotected { node, protected_by: Some(connection) };
                }
            }
            Action::MarkerFails(index) => {
                let WriteState::SettingMarker { node, connection, .. } = state.writes[index] else {
                    return None;
                };
                // Where the instance is gone it must fail; elsewhere it takes a fault: the way there is cut.
                if self.script_target(state, connection).is_some() {
                    state.faults_left = state.faults_left.checked_sub(1)?;
                }
                state.nodes[usize::from(node)].connection = None;
                state.writes[index] =
                    WriteState::Unprotected { node, protected_by: Some(connection) };
            }
            Action::CloseFence(index) => {
                let WriteState::Unprotected { node, .. } = state.writes[index] else { return None };
                let owner = &state.nodes[usize::from(node)];
                let agreed_already =
                    owner.agreed.is_some_and(|agreed| agreed.epoch >= owner.observed.epoch);
                if owner.closed_epoch.is_none() && !owner.observed.open && !agreed_already {
                    state.nodes[usize::from(node)].closed_epoch = Some(owner.observed.epoch);
                } else if owner.closed_epoch.is_none() {
                    self.close(state, node.into());
                }
                let closed_epoch = state.nodes[usize::from(node)].closed_epoch?;
                state.writes[index] =
                    WriteState::Waiting { node, protected_by: None, closed_epoch };
            }
            Action::FinishLeaseWait(index) => {
                let WriteState::Waiting { node, protected_by, closed_epoch } = state.writes[index]
                else {
                    return None;
                };
                let has_old_lease = state
                    .nodes
                    .iter()
                    .any(|node| node.has_lease && node.observed.epoch < closed_epoch);
                if has_old_lease && self.flaw != Flaw::SkipsLeaseWait {
                    return None;
                }
                state.writes[index] = WriteState::Ready { node, protected_by };
            }
            Action::TimeOut(index) => {
                let WriteState::Ready { node, protected_by } = state.writes[index] else {
                    return None;
                };
                state.faults_left -= 1;
                state.writes[index] = WriteState::Unknown { node, protected_by };
            }
            Action::Commit(index) => {
                state.writes[index] = match state.writes[index] {
                    WriteState::Ready { protected_by, .. } => {
                        WriteState::Acknowledged { marker_instance: protected_by }
                    }
                    // Nobody waits for it. Its mark, if there is one, stands until its time is over.
                    WriteState::Unknown { .. } => WriteState::Finished,
                    _ => return None,
                };
                state.value += 1;
            }
            Action::RemoveMarker(index) => {
                let WriteState::Acknowledged { marker_instance: marked } = state.writes[index]
                else {
                    return None;
                };
                if let Some(data) = marked.and_then(|connection| state.data(connection)) {
                    data.payload = None;
                    data.token = None;
                    data.markers &= !(1 << index);
                }
                state.writes[index] = WriteState::Finished;
            }
            Action::ResetMarker(index) => {
                let WriteState::Unknown { node, protected_by } = state.writes[index] else {
                    return None;
                };
                let connection = state.nodes[usize::from(node)].connection?;
                if protected_by == Some(connection) {
                    return None;
                }
                let data = self.script_target(state, connection)?;
                data.payload = None;
                data.token = None;
                data.markers |= 1 << index;
                state.writes[index] = WriteState::Unknown { node, protected_by: Some(connection) };
            }
            _ => return None,
        }
        Some(())
    }

    fn read(&self, state: &mut State, action: Action, index: usize) -> Option<()> {
        let node = &state.nodes[index];
        let leased = node.has_lease || self.flaw == Flaw::TrustsExpiredLease;
        let valid_era = |connection: Instance| {
            (leased && node.observed.open && node.observed.instance == connection)
                .then_some(node.observed.era())
        };
        let next = match (action, node.read) {
            (Action::SendLookup(_), ReadState::None) if state.reads_left > 0 => {
                let connection = node.connection?;
                valid_era(connection)?;
                state.reads_left -= 1;
                ReadState::LookupSent { min_value: state.value, connection }
            }
            (Action::ExecuteLookup(_), ReadState::LookupSent { min_value, connection }) => {
                match state.data(connection) {
                    Some(data) => {
                        ReadState::ReplySent { min_value, connection, payload: data.payload }
                    }
                    None => {
                        state.nodes[index].connection = None;
                        ReadState::None
                    }
                }
            }
            (Action::ReceiveReply(_), ReadState::ReplySent { min_value, connection, payload }) => {
                match payload {
                    Some((era, value))
                        if valid_era(connection)
                            .is_some_and(|current| self.is_same_era(current, era)) =>
                    {
                        // What a failover lost was never written.
                        state.stale |= value < min_value || era.server != state.fence.server;
                        ReadState::None
                    }
                    _ => ReadState::Missed { connection, era: node.observed.era() },
                }
            }
            (Action::AcquireToken(_), ReadState::Missed { connection, era }) => {
                let free = |data: &RedisData| {
                    (data.token.is_none() && data.markers == 0)
                        || self.flaw == Flaw::FillsWithoutToken
                };
                match self.script_target(state, connection) {
                    Some(data) if free(data) => {
                        data.token = Some(index as u8);
                        ReadState::Fetching { connection, era }
                    }
                    _ => ReadState::None,
                }
            }
            _ => return None,
        };
        state.nodes[index].read = next;
        Some(())
    }

    fn fill(&self, state: &mut State, action: Action, index: usize) -> Option<()> {
        let next = match (action, state.nodes[index].read) {
            (Action::Fetch(_), ReadState::Fetching { connection, era }) => {
                ReadState::Filling { connection, era, value: state.value }
            }
            (Action::Fill(_), ReadState::Filling { connection, era, value }) => {
                let era = if self.flaw == Flaw::UsesEpochAtFillTime {
                    state.nodes[index].observed.era()
                } else {
                    era
                };
                let flawed = self.flaw == Flaw::FillsWithoutToken;
                let may_fill = |data: &RedisData| {
                    (data.token == Some(index as u8) && data.markers == 0) || flawed
                };
                if let Some(data) =
                    self.script_target(state, connection).filter(|data| may_fill(data))
                {
                    data.payload = Some((era, value));
                    data.token = None;
                    // Redis saves its data now and then; this moment is as bad as any.
                    let saved = *data;
                    state.saved_data.get_or_insert(saved);
                }
                ReadState::None
            }
            _ => return None,
        };
        state.nodes[index].read = next;
        Some(())
    }

    /// What a script that is sent on this link works on, if it finds the instance that it names.
    fn script_target<'a>(
        &self,
        state: &'a mut State,
        connection: Instance,
    ) -> Option<&'a mut RedisData> {
        state.data(connection).filter(|data| {
            data.instance == Some(connection) || self.flaw == Flaw::SkipsInstanceCheck
        })
    }

    /// Whether what was cached in one era counts in the other.
    fn is_same_era(&self, current: Era, other: Era) -> bool {
        current.epoch == other.epoch
            && (current.server == other.server
                || self.flaw == Flaw::TrustsEntriesFromPreviousServer)
    }

    fn observe_fence(&self, state: &mut State, index: usize) {
        let node = &mut state.nodes[index];
        if node.observed.server != state.fence.server {
            node.joined = false;
            if self.flaw != Flaw::KeepsStateFromPreviousServer {
                (node.closed_epoch, node.agreed) = (None, None);
            }
        }
        node.observed = state.fence;
        node.has_lease = true;
    }

    fn close(&self, state: &mut State, index: usize) {
        state.fence.epoch += 1;
        state.fence.open = false;
        state.rows[index] = FenceRow::Waiting;
        self.observe_fence(state, index);
        let node = &mut state.nodes[index];
        node.agreed = None;
        node.joined = true;
        node.closed_epoch = Some(state.fence.epoch);
    }
}

fn connect(state: &mut State, index: usize) -> Instance {
    let redis = &mut state.redis[usize::from(state.nodes[index].redis_index)];
    match redis.data.instance {
        Some(instance) if instance.0 == redis.incarnation => instance,
        _ => {
            redis.instances_created += 1;
            *redis.data.instance.insert((redis.incarnation, redis.instances_created))
        }
    }
}

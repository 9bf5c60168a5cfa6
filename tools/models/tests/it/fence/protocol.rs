//! The steps of the protocol. Each step is one action that happens atomically in a single
//! component.

use stateright::{Model, Property};

use super::{
    Flaw, InitialState, Standby,
    faults::break_redis,
    state::{
        Agreement, Era, FenceRow, Instance, NODES, ReadState, RedisData, State, WRITES, WriteState,
    },
};

/// The model, with its bounds and an optional deliberate flaw.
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
    ResetMarker(usize),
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

impl FenceModel {
    /// Applies the steps of the fence keeper and the passage of time, such as lease and token
    /// expiration.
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
                // The node has already agreed to another instance in this epoch, and has set
                // markers there since.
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
                // The first heartbeat to a new server may still carry the previous agreement. The
                // next heartbeat withdraws it.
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
                // Writes differ only in their index, so starting them in order avoids symmetric
                // states.
                if index >= self.writes
                    || state.writes[index] != WriteState::None
                    || (index > 0 && state.writes[index - 1] == WriteState::None)
                {
                    return None;
                }
                let owner = &state.nodes[node];
                // A write is not performed if it was protected by another server's fence, or if its
                // node has not joined the fence yet.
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
                // Setting the marker always fails if the instance is gone. Otherwise it fails only
                // if the connection breaks, which uses up a fault.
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
                    // No caller is waiting for this write. Its marker, if it has one, stays until
                    // it expires.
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
                        // A value that was lost in a failover counts as never written, so reading
                        // it is also a violation.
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
                    // Redis saves its data periodically. Saving right after a fill is the worst
                    // case.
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

    /// Returns the data on which a script sent over this connection operates, or `None` if the
    /// instance has changed.
    fn script_target<'a>(
        &self,
        state: &'a mut State,
        connection: Instance,
    ) -> Option<&'a mut RedisData> {
        state.data(connection).filter(|data| {
            data.instance == Some(connection) || self.flaw == Flaw::SkipsInstanceCheck
        })
    }

    /// Returns whether an entry that was cached in one era is valid in the other.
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

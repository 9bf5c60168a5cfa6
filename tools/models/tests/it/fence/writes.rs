//! The steps of a write.

use super::{
    model::{FenceAction, FenceFlaw, FenceModel},
    state::{FenceModelState, ModelWriteState, RedisInstanceId},
};

impl FenceModel {
    #[expect(clippy::too_many_lines, reason = "a test lists its cases in one place")]
    pub(super) fn write(&self, state: &mut FenceModelState, action: FenceAction) -> Option<()> {
        match action {
            FenceAction::BeginWrite(index, node) => {
                // Writes differ only in their index, so starting them in order avoids symmetric
                // states.
                if index >= self.writes
                    || state.writes[index] != ModelWriteState::None
                    || (index > 0 && state.writes[index - 1] == ModelWriteState::None)
                {
                    return None;
                }
                let owner = &state.nodes[node];
                // A write does not start if its node last observed the fence on a previous database
                // server, or if its node has not joined the fence yet.
                let is_current_server = owner.observed.server == state.fence.server
                    || self.flaw == FenceFlaw::TrustsProtectionFromPreviousServer;
                if !is_current_server
                    || !(owner.joined || self.flaw == FenceFlaw::WritesBeforeJoining)
                {
                    return None;
                }
                let is_usable = |connection: &RedisInstanceId| {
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
                    Some(connection) if self.flaw == FenceFlaw::SkipsInvalidationMarker => {
                        ModelWriteState::Ready { node, protected_by: Some(connection) }
                    }
                    Some(connection) => {
                        let instance_changed = !owner.observed.open
                            && owner.observed.instance != connection
                            && self.flaw != FenceFlaw::SkipsLeaseWaitOnNewInstance;
                        ModelWriteState::SettingMarker {
                            node,
                            connection,
                            wait_epoch: instance_changed.then_some(owner.observed.epoch),
                        }
                    }
                    None if self.flaw == FenceFlaw::BypassesFence && !owner.has_redis => {
                        ModelWriteState::Ready { node, protected_by: None }
                    }
                    None => ModelWriteState::Unprotected { node, protected_by: None },
                };
            }
            FenceAction::SetMarker(index) | FenceAction::LoseMarkerReply(index) => {
                let ModelWriteState::SettingMarker { node, connection, wait_epoch } =
                    state.writes[index]
                else {
                    return None;
                };
                let data = self.script_target(state, connection)?;
                data.payload = None;
                data.token = None;
                data.markers |= 1 << index;
                state.writes[index] = match wait_epoch {
                    Some(closed_epoch) => ModelWriteState::Waiting {
                        node,
                        protected_by: Some(connection),
                        closed_epoch,
                    },
                    None => ModelWriteState::Ready { node, protected_by: Some(connection) },
                };
                if matches!(action, FenceAction::LoseMarkerReply(_)) {
                    state.faults_left -= 1;
                    state.nodes[usize::from(node)].connection = None;
                    state.writes[index] =
                        ModelWriteState::Unprotected { node, protected_by: Some(connection) };
                }
            }
            FenceAction::MarkerFails(index) => {
                let ModelWriteState::SettingMarker { node, connection, .. } = state.writes[index]
                else {
                    return None;
                };
                // Setting the marker always fails if the instance is gone. Otherwise it fails only
                // if the connection breaks, which uses up a fault.
                if self.script_target(state, connection).is_some() {
                    state.faults_left = state.faults_left.checked_sub(1)?;
                }
                state.nodes[usize::from(node)].connection = None;
                state.writes[index] =
                    ModelWriteState::Unprotected { node, protected_by: Some(connection) };
            }
            FenceAction::CloseFence(index) => {
                let ModelWriteState::Unprotected { node, .. } = state.writes[index] else {
                    return None;
                };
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
                    ModelWriteState::Waiting { node, protected_by: None, closed_epoch };
            }
            FenceAction::FinishLeaseWait(index) => {
                let ModelWriteState::Waiting { node, protected_by, closed_epoch } =
                    state.writes[index]
                else {
                    return None;
                };
                let has_old_lease = state
                    .nodes
                    .iter()
                    .any(|node| node.has_lease && node.observed.epoch < closed_epoch);
                if has_old_lease && self.flaw != FenceFlaw::SkipsLeaseWait {
                    return None;
                }
                state.writes[index] = ModelWriteState::Ready { node, protected_by };
            }
            FenceAction::TimeOut(index) => {
                let ModelWriteState::Ready { node, protected_by } = state.writes[index] else {
                    return None;
                };
                state.faults_left -= 1;
                state.writes[index] = ModelWriteState::Unknown { node, protected_by };
            }
            FenceAction::Commit(index) => {
                state.writes[index] = match state.writes[index] {
                    ModelWriteState::Ready { protected_by, .. } => {
                        ModelWriteState::Acknowledged { marker_instance: protected_by }
                    }
                    // No caller is waiting for this write. Its marker, if it has one, stays until
                    // it expires.
                    ModelWriteState::Unknown { .. } => ModelWriteState::Finished,
                    _ => return None,
                };
                state.value += 1;
            }
            FenceAction::RemoveMarker(index) => {
                let ModelWriteState::Acknowledged { marker_instance: marked } = state.writes[index]
                else {
                    return None;
                };
                if let Some(data) = marked.and_then(|connection| state.data(connection)) {
                    data.payload = None;
                    data.token = None;
                    data.markers &= !(1 << index);
                }
                state.writes[index] = ModelWriteState::Finished;
            }
            FenceAction::SetMarkerAgain(index) => {
                let ModelWriteState::Unknown { node, protected_by } = state.writes[index] else {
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
                state.writes[index] =
                    ModelWriteState::Unknown { node, protected_by: Some(connection) };
            }
            _ => return None,
        }
        Some(())
    }
}

//! The steps that maintain the fence and the connections to Redis.

use super::{
    model::{FenceAction, FenceFlaw, FenceModel},
    state::{FenceModelState, FenceRow, ModelAgreement, RedisInstanceId},
};

impl FenceModel {
    /// Applies the steps of the fence keeper and the passage of time, such as lease and token
    /// expiration.
    #[expect(clippy::too_many_lines, reason = "a test lists its cases in one place")]
    pub(super) fn maintain_fence(
        &self,
        state: &mut FenceModelState,
        action: FenceAction,
    ) -> Option<()> {
        match action {
            FenceAction::ReadFence(index) => self.observe_fence(state, index),
            FenceAction::LeaseExpires(index) => state.nodes[index].has_lease = false,
            FenceAction::Agree(index) => {
                let node = &state.nodes[index];
                let instance = node.connection.filter(|_| !node.observed.open && node.joined)?;
                let agreement = ModelAgreement { epoch: node.observed.epoch, instance };
                let mut own_writes = state
                    .writes
                    .iter()
                    .filter_map(|write| write.in_flight())
                    .filter(|(owner, _)| usize::from(*owner) == index);
                let all_protected =
                    own_writes.all(|(_, protected_by)| protected_by == Some(instance));
                if node.agreed == Some(agreement)
                    || !(all_protected || self.flaw == FenceFlaw::AgreesDespiteUnprotectedWrites)
                {
                    return None;
                }
                // A node agrees to reopen the fence with a specific Redis instance. It must not
                // agree to a second instance in the same epoch, because the first agreement could
                // still open the fence while the node sets its markers in the second instance.
                if node.agreed.is_some_and(|agreed| agreed.epoch >= agreement.epoch)
                    && self.flaw != FenceFlaw::AgreesTwiceInOneEpoch
                {
                    return None;
                }
                state.nodes[index].closed_epoch = None;
                state.nodes[index].agreed = Some(agreement);
            }
            FenceAction::SendAgreement(index) => {
                let node = &state.nodes[index];
                // The first heartbeat to a new database server may still carry the node's earlier
                // agreement to reopen the fence. The next heartbeat withdraws that agreement.
                let (agreed, is_new_server) =
                    (node.agreed, node.observed.server != state.fence.server);
                state.rows[index] = agreed.map_or(FenceRow::Waiting, FenceRow::Agreed);
                if is_new_server {
                    self.observe_fence(state, index);
                }
                // A node counts as joined from the reading that its heartbeat returns.
                if !state.nodes[index].joined && (agreed.is_none() || !is_new_server) {
                    state.nodes[index].joined = true;
                    self.observe_fence(state, index);
                }
            }
            FenceAction::OpenFence(index) => {
                let agreement = state.nodes[index].agreed?;
                let agrees =
                    |row: &FenceRow| [FenceRow::Missing, FenceRow::Agreed(agreement)].contains(row);
                let all =
                    state.rows.iter().all(agrees) || self.flaw == FenceFlaw::OpensWithoutAgreement;
                if state.fence.open || state.fence.epoch != agreement.epoch || !all {
                    return None;
                }
                state.fence.epoch += 1;
                state.fence.open = true;
                state.fence.instance = agreement.instance;
                self.observe_fence(state, index);
            }
            FenceAction::CloseForNewInstance(index) => {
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
            FenceAction::Connect(index) => {
                if state.nodes[index].connection.is_some() || !state.nodes[index].has_redis {
                    return None;
                }
                state.nodes[index].connection = Some(connect(state, index));
            }
            FenceAction::TokenExpires => {
                state.redis.iter_mut().for_each(|redis| redis.data.token = None)
            }
            _ => return None,
        }
        Some(())
    }

    fn observe_fence(&self, state: &mut FenceModelState, index: usize) {
        let node = &mut state.nodes[index];
        if node.observed.server != state.fence.server {
            node.joined = false;
            if self.flaw != FenceFlaw::KeepsStateFromPreviousServer {
                (node.closed_epoch, node.agreed) = (None, None);
            }
        }
        node.observed = state.fence;
        node.has_lease = node.joined || self.flaw == FenceFlaw::ReadsBeforeJoining;
    }

    pub(super) fn close(&self, state: &mut FenceModelState, index: usize) {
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

fn connect(state: &mut FenceModelState, index: usize) -> RedisInstanceId {
    let redis = &mut state.redis[usize::from(state.nodes[index].redis_index)];
    match redis.data.instance {
        Some(instance) if instance.0 == redis.incarnation => instance,
        _ => {
            redis.instances_created += 1;
            *redis.data.instance.insert((redis.incarnation, redis.instances_created))
        }
    }
}

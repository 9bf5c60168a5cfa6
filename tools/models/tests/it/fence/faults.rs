//! Models failures of Redis and of the database server.

use super::{
    model::{FenceAction, FenceFlaw, FenceModel},
    state::{FenceModelState, FenceRow, ModelFence, ModelWriteState, NODES, ReadState, RedisData},
};

impl FenceModel {
    /// Fails over to a standby that has only the initial state. A failover takes longer than a
    /// lease, so all leases expire.
    pub(super) fn fail_over(&self, state: &mut FenceModelState) -> Option<()> {
        if state.fence.server > 0 {
            return None;
        }
        let initial = FenceModelState::initial(0, 0);
        state.faults_left -= 1;
        (state.value, state.fence, state.rows) =
            (initial.value, ModelFence { server: 1, ..initial.fence }, [FenceRow::Missing; NODES]);
        for node in &mut state.nodes {
            node.has_lease = false;
            if let ReadState::LookupSent { min_value, .. }
            | ReadState::ReplySent { min_value, .. } = &mut node.read
            {
                *min_value = 0;
            }
        }
        if self.flaw != FenceFlaw::TrustsProtectionFromPreviousServer {
            // The new server rejects writes that were in flight.
            for write in &mut state.writes {
                if let Some((_, protected_by)) = write.in_flight() {
                    *write = ModelWriteState::Acknowledged { marker_instance: protected_by };
                } else if matches!(write, ModelWriteState::Unprotected { .. }) {
                    *write = ModelWriteState::Finished;
                }
            }
        }
        Some(())
    }
}

/// Applies a failure of Redis or of the connection to it.
pub(super) fn break_redis(state: &mut FenceModelState, action: FenceAction) -> Option<()> {
    match action {
        FenceAction::Flush => {
            state.faults_left -= 1;
            state.redis[0].data = RedisData::default();
        }
        FenceAction::Restart => {
            state.faults_left -= 1;
            state.redis[0].incarnation += 1;
            state.redis[0].data = state.saved_data.unwrap_or_default();
        }
        FenceAction::SwitchRedis(node) => {
            state.faults_left -= 1;
            if state.redis[1].instances_created == 0 {
                state.redis[1].data = state.saved_data.unwrap_or_default();
            }
            state.nodes[node].redis_index = 1 - state.nodes[node].redis_index;
            state.nodes[node].connection = None;
        }
        _ => return None,
    }
    Some(())
}

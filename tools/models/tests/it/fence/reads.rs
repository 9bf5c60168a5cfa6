//! The steps of a read, including the fill after a cache miss.

use super::{
    model::{FenceAction, FenceFlaw, FenceModel},
    state::{FenceModelState, ReadState, RedisData, RedisInstanceId, ServerEpoch},
};

impl FenceModel {
    pub(super) fn read(
        &self,
        state: &mut FenceModelState,
        action: FenceAction,
        index: usize,
    ) -> Option<()> {
        let node = &state.nodes[index];
        let leased = node.has_lease || self.flaw == FenceFlaw::TrustsExpiredLease;
        let leased_epoch = |connection: RedisInstanceId| {
            (leased && node.observed.open && node.observed.instance == connection)
                .then_some(node.observed.server_epoch())
        };
        let next = match (action, node.read) {
            (FenceAction::SendLookup(_), ReadState::None) if state.reads_left > 0 => {
                let connection = node.connection?;
                leased_epoch(connection)?;
                state.reads_left -= 1;
                ReadState::LookupSent { min_value: state.value, connection }
            }
            (FenceAction::ExecuteLookup(_), ReadState::LookupSent { min_value, connection }) => {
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
            (
                FenceAction::ReceiveReply(_),
                ReadState::ReplySent { min_value, connection, payload },
            ) => {
                match payload {
                    Some((server_epoch, value))
                        if leased_epoch(connection)
                            .is_some_and(|current| self.is_same_epoch(current, server_epoch)) =>
                    {
                        // A value that was lost in a failover counts as never written, so reading
                        // it is also a violation.
                        state.stale |=
                            value < min_value || server_epoch.server != state.fence.server;
                        ReadState::None
                    }
                    _ => {
                        ReadState::Missed { connection, server_epoch: node.observed.server_epoch() }
                    }
                }
            }
            (FenceAction::AcquireToken(_), ReadState::Missed { connection, server_epoch }) => {
                let free = |data: &RedisData| {
                    (data.token.is_none() && data.markers == 0)
                        || self.flaw == FenceFlaw::FillsWithoutToken
                };
                match self.script_target(state, connection) {
                    Some(data) if free(data) => {
                        data.token = Some(index as u8);
                        ReadState::Fetching { connection, server_epoch }
                    }
                    _ => ReadState::None,
                }
            }
            _ => return None,
        };
        state.nodes[index].read = next;
        Some(())
    }

    pub(super) fn fill(
        &self,
        state: &mut FenceModelState,
        action: FenceAction,
        index: usize,
    ) -> Option<()> {
        let next = match (action, state.nodes[index].read) {
            (FenceAction::Fetch(_), ReadState::Fetching { connection, server_epoch }) => {
                ReadState::Filling { connection, server_epoch, value: state.value }
            }
            (FenceAction::Fill(_), ReadState::Filling { connection, server_epoch, value }) => {
                let server_epoch = if self.flaw == FenceFlaw::UsesEpochAtFillTime {
                    state.nodes[index].observed.server_epoch()
                } else {
                    server_epoch
                };
                let flawed = self.flaw == FenceFlaw::FillsWithoutToken;
                let may_fill = |data: &RedisData| {
                    (data.token == Some(index as u8) && data.markers == 0) || flawed
                };
                if let Some(data) =
                    self.script_target(state, connection).filter(|data| may_fill(data))
                {
                    data.payload = Some((server_epoch, value));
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

    /// Returns whether an entry that was cached in the epoch `other` is valid in `current`.
    fn is_same_epoch(&self, current: ServerEpoch, other: ServerEpoch) -> bool {
        current.epoch == other.epoch
            && (current.server == other.server
                || self.flaw == FenceFlaw::TrustsEntriesFromPreviousServer)
    }
}

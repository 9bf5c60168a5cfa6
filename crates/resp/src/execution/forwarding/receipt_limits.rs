//! Keeps large replies out of the log.
//!
//! The leader writes the replies of a forwarded transaction to the log, as a *receipt*. If its
//! reads return much data, the leader declines the transaction, so that the follower runs it. If
//! the transaction then conflicts on the follower, the leader accepts it, but ends a pipeline as
//! soon as the receipt is full.

use crate::{
    execution::{fallback::Obstacle, transaction::TransactionPlan},
    handler::{
        command::CommandContext,
        run_state::{CommandOrigin, RunState},
    },
    limits::{CONTENDED_READ_BYTES_MAX, LOGGED_READ_BYTES_MAX, LOGGED_READ_BYTES_PER_WRITE},
};

impl TransactionPlan {
    /// Returns whether a forwarded pipeline must end so that its replies fit into a receipt.
    pub(crate) fn has_filled_receipt(&self, state: &RunState) -> bool {
        self.may_end_early
            && self.origin == CommandOrigin::FollowerAfterConflict
            && state.effects.read_reply_bytes() > CONTENDED_READ_BYTES_MAX
    }

    /// On the leader, declines a first forwarded attempt whose reads are too large to be logged. On
    /// a follower, records whether they are, as a hint for the client's next transaction.
    #[inline]
    pub(crate) fn check_size_of_reads(
        &self,
        context: &mut CommandContext<'_>,
    ) -> Result<(), Obstacle> {
        if context.state.effects.writes() == 0 {
            return Ok(());
        }

        let is_large = has_large_reads(context.state);
        if is_large && self.origin == CommandOrigin::Follower {
            return Err(Obstacle::NeedsOrigin);
        }
        if is_large != context.client.has_large_reads && context.node.service.is_follower() {
            context.settings_mut().has_large_reads = is_large;
        }
        Ok(())
    }
}

/// Returns whether the replies to reads are too large to be logged in a receipt. Each write allows
/// `LOGGED_READ_BYTES_PER_WRITE` bytes of such replies, up to `LOGGED_READ_BYTES_MAX` in total.
fn has_large_reads(state: &RunState) -> bool {
    let bytes_max =
        (state.effects.writes().max(1) * LOGGED_READ_BYTES_PER_WRITE).min(LOGGED_READ_BYTES_MAX);
    state.effects.read_reply_bytes() > bytes_max
}

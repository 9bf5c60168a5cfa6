//! What goes wrong: with Redis, and with the backing store's server.

use super::{
    Flaw,
    protocol::{Action, Fenced},
    state::{Data, Fence, NODES, Read, Row, State, Write},
};

impl Fenced {
    /// A standby takes over that has nothing but what was there at first. That takes longer than a lease lasts.
    pub(super) fn fail_over(&self, state: &mut State) -> Option<()> {
        if state.fence.server > 0 {
            return None;
        }
        let first = State::first(0, 0);
        state.faults_left -= 1;
        (state.value, state.fence, state.rows) =
            (first.value, Fence { server: 1, ..first.fence }, [Row::Missing; NODES]);
        for node in &mut state.nodes {
            node.leased = false;
            if let Read::Asked { floor, .. } | Read::Answered { floor, .. } = &mut node.read {
                *floor = 0;
            }
        }
        if self.flaw != Flaw::WritesUnderTheCoverOfAnotherServer {
            // What was under way is refused there.
            for write in &mut state.writes {
                if let Some((_, cover)) = write.under_way() {
                    *write = Write::Acknowledged { marked: cover };
                } else if matches!(write, Write::Uncovered { .. }) {
                    *write = Write::Ended;
                }
            }
        }
        Some(())
    }
}

/// What goes wrong with Redis, or with the way to it.
pub(super) fn break_redis(state: &mut State, action: Action) -> Option<()> {
    match action {
        Action::Flush => {
            state.faults_left -= 1;
            state.redis[0].data = Data::default();
        }
        Action::Restart => {
            state.faults_left -= 1;
            state.redis[0].run += 1;
            state.redis[0].data = state.disk.unwrap_or_default();
        }
        Action::Divert(at) => {
            state.faults_left -= 1;
            if state.redis[1].named == 0 {
                state.redis[1].data = state.disk.unwrap_or_default();
            }
            state.nodes[at].side = 1 - state.nodes[at].side;
            state.nodes[at].link = None;
        }
        _ => return None,
    }
    Some(())
}

//! Decides where a cluster node runs a transaction, as one function without side effects.
//!
//! A follower prefers the leader. There the transaction waits for the same key locks as the
//! leader's own clients and shares their commits. On the follower it would nearly always conflict
//! if other nodes write its keys frequently.
//!
//! | Step | Where | Followed by the next row if |
//! |---|---|---|
//! | `Leader` | On the leader | It declines, because the transaction has large reads, publishes, or uses the state of its client's node. |
//! | `LocalOnce` | On this node, without a retry | It conflicts. |
//! | `LeaderAfterConflict` | On the leader, which now accepts large reads and `PUBLISH` | It declines, because the transaction uses the state of its client's node. |
//! | `Local` | On this node, with all retries | Never. |
//!
//! A transaction starts at the row that its [`Affinity`] names, and only moves down. A node that is
//! not a follower goes straight to the last row. All rows share one deadline.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlacementStep {
    Leader,
    LocalOnce,
    LeaderAfterConflict,
    Local,
}

/// The node that suits a transaction, as far as is known before it runs. If its commands differ,
/// the variant that is declared last takes precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Affinity {
    Leader,
    /// This node, unless that causes a conflict.
    LocalFirst,
    /// This node, because a command depends on its state.
    Local,
}

/// Returns the step that follows `previous`, which has applied nothing.
pub(super) const fn next_placement(
    is_follower: bool,
    affinity: Affinity,
    previous: Option<PlacementStep>,
) -> PlacementStep {
    use PlacementStep::{Leader, LeaderAfterConflict, Local, LocalOnce};
    if !is_follower {
        return Local;
    }

    match affinity {
        Affinity::Local => Local,
        Affinity::Leader | Affinity::LocalFirst => match previous {
            None if matches!(affinity, Affinity::Leader) => Leader,
            None | Some(Leader) => LocalOnce,
            Some(LocalOnce) => LeaderAfterConflict,
            Some(LeaderAfterConflict | Local) => Local,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::{PlacementStep::*, *};

    /// Returns the steps of a transaction on a node that is a follower for the first `steps`.
    fn path(affinity: Affinity, steps: usize) -> Vec<PlacementStep> {
        let mut path = Vec::new();
        while path.last() != Some(&Local) {
            path.push(next_placement(path.len() < steps, affinity, path.last().copied()));
        }
        path
    }

    #[test]
    fn transaction_moves_down_the_table_until_its_node_stops_being_a_follower() {
        for (affinity, on_follower) in [
            (Affinity::Leader, &[Leader, LocalOnce, LeaderAfterConflict][..]),
            (Affinity::LocalFirst, &[LocalOnce, LeaderAfterConflict]),
            (Affinity::Local, &[]),
        ] {
            for steps in 0..6 {
                let expected = [&on_follower[..steps.min(on_follower.len())], &[Local]].concat();
                assert_eq!(path(affinity, steps), expected, "{affinity:?}, {steps}");
            }
        }
    }
}

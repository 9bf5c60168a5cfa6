//! The outcomes of a client's transaction, and the fallback for each one that has no results.
//!
//! The fallback depends on the transaction's `Shape`, and on whether it met an `Obstacle` or failed
//! with an error. A pipeline allows one retry after a conflict, and is then halved. After a full
//! disk or a limit, its writes run one by one. An `INCR` or `EXPIRE` outside a pipeline also allows
//! one retry, and then becomes a [patch](super::patches). Other commands retry until their deadline.
//!
//! A script or `MULTI` block is never split, and a write that may have been applied is never
//! repeated.

use kvstore_service::RejectionReason;

use crate::{
    error::CommandError,
    execution::operation::{CommandResults, Operation},
    handler::properties::CommandFlag,
    limits::{RETRIES_BEFORE_FALLBACK, RETRIES_MAX},
};

pub(crate) enum TransactionOutcome {
    /// The results of at least the first operations.
    Committed(CommandResults),
    /// One batch of a range was removed. See `RemovalBatch` for the indexes.
    PartlyRemoved(CommandResults, Option<[i64; 2]>),
    NotApplied(Obstacle),
    Failed(CommandError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// Every attempt conflicted.
    Conflict,
    /// The values of a pipeline are too large to be read together.
    LargeValues,
    /// A pipeline has a flush, whose undo would reverse the whole commit.
    Flush,
    /// The unrelated operations of a pipeline have turned out to need several shards.
    SeveralShards,
    /// A forwarded transaction must run on the node of its client.
    NeedsOrigin,
    /// The leader does not have a script that `EVALSHA` names.
    ScriptMissing,
}

/// The composition of a transaction, which determines its fallbacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// Several independent operations, so the transaction can be split.
    Pipeline,
    /// One command that may have an equivalent patch.
    Patchable,
    RangeRemoval,
    Other,
}

#[derive(Debug)]
pub(super) enum Fallback {
    /// Run each half separately. This isolates a contended operation or a large value with few
    /// syncs.
    Halve,
    OneByOne,
    /// The writes get the error, and the reads run on committed data.
    FailWrites(CommandError),
    Patch,
    RemoveInBatches,
    Fail(CommandError),
}

impl Shape {
    #[inline]
    pub(super) fn of(operations: &[Operation]) -> Self {
        match operations {
            [_, _, ..] => Self::Pipeline,
            [Operation::Command(call)] if call.spec.options.patch.is_some() => Self::Patchable,
            [Operation::Command(call)] if call.spec.has(CommandFlag::RemovesRange) => {
                Self::RangeRemoval
            }
            _ => Self::Other,
        }
    }

    /// Returns how often a transaction is retried after a conflict.
    pub(super) const fn retries(self) -> u32 {
        match self {
            Self::Pipeline | Self::Patchable => RETRIES_BEFORE_FALLBACK,
            Self::RangeRemoval | Self::Other => RETRIES_MAX,
        }
    }

    /// Returns the fallback for a transaction that has applied nothing.
    ///
    /// For a single operation, the obstacle is always a conflict. `LargeValues`, `Flush` and
    /// `SeveralShards` arise only in pipelines. `NeedsOrigin` and `ScriptMissing` never get here, because a follower
    /// reacts to them by running the transaction itself.
    fn fallback_for_obstacle(self, obstacle: Obstacle) -> Fallback {
        match self {
            Self::Pipeline if matches!(obstacle, Obstacle::Flush | Obstacle::SeveralShards) => {
                Fallback::OneByOne
            }
            Self::Pipeline => Fallback::Halve,
            Self::Patchable => Fallback::Patch,
            Self::RangeRemoval | Self::Other => Fallback::Fail(RejectionReason::Contention.into()),
        }
    }

    fn fallback_for_error(self, error: CommandError) -> Fallback {
        let may_succeed_in_parts = error.may_succeed_individually();
        match self {
            Self::Pipeline if may_succeed_in_parts => Fallback::OneByOne,
            Self::Pipeline => Fallback::FailWrites(error),
            Self::RangeRemoval if may_succeed_in_parts => Fallback::RemoveInBatches,
            Self::RangeRemoval | Self::Patchable | Self::Other => Fallback::Fail(error),
        }
    }
}

impl TransactionOutcome {
    /// Returns the results, or else the way to continue.
    pub(super) fn or_fallback(self, shape: Shape) -> Result<CommandResults, Fallback> {
        match self {
            Self::Committed(results) | Self::PartlyRemoved(results, _) => Ok(results),
            Self::NotApplied(obstacle) => Err(shape.fallback_for_obstacle(obstacle)),
            Self::Failed(error) => Err(shape.fallback_for_error(error)),
        }
    }
}

impl<E: Into<CommandError>> From<E> for TransactionOutcome {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

#[cfg(test)]
mod tests {
    use kvstore_service::ServiceError;
    use kvstore_structures::ViewError;

    use super::{Obstacle::*, Shape::*, TransactionOutcome::*, *};

    fn fallbacks(outcome: impl Fn() -> TransactionOutcome) -> [String; 4] {
        [Pipeline, Patchable, RangeRemoval, Other].map(|shape| {
            let text = outcome().or_fallback(shape).err().map(|step| format!("{step:?}"));
            text.unwrap_or_default().split('(').next().unwrap().to_owned()
        })
    }

    #[test]
    fn every_outcome_has_the_documented_fallback_for_every_shape() {
        assert_eq!(fallbacks(|| Committed(CommandResults::default())), [""; 4]);
        assert_eq!(fallbacks(|| PartlyRemoved(CommandResults::default(), None)), [""; 4]);
        assert_eq!(fallbacks(|| NotApplied(Flush)), ["OneByOne", "Patch", "Fail", "Fail"]);
        for obstacle in [Conflict, LargeValues, NeedsOrigin, ScriptMissing] {
            assert_eq!(fallbacks(|| NotApplied(obstacle)), ["Halve", "Patch", "Fail", "Fail"]);
        }
        let in_parts = ["OneByOne", "Fail", "RemoveInBatches", "Fail"];
        assert_eq!(fallbacks(|| RejectionReason::DiskFull.into()), in_parts);
        assert_eq!(fallbacks(|| ViewError::TooManyKeys.into()), in_parts);
        let never_repeated = ["FailWrites", "Fail", "Fail", "Fail"];
        assert_eq!(fallbacks(|| RejectionReason::NoLeader.into()), never_repeated);
        for reason in RejectionReason::ALL {
            let unknown = || ServiceError::from(reason.outcome_unknown("")).into();
            assert_eq!(fallbacks(unknown), never_repeated, "{reason:?}");
        }
    }
}

//! Computes the union, intersection or difference of sorted sets, for `algebra.rs`. The
//! members of a plain set have the score 1.

use std::{collections::HashMap, num::NonZeroU64, ops::ControlFlow};

use bytes::Bytes;
use kvstore_structures::{Collection, TransactionView, ViewError};
use kvstore_types::CollectionKind::{Set, SortedSet};

use super::score_of;
use crate::{
    commands::collections::{open, range_replies::detached, ranks::Direction::Forward},
    data::deadline::Deadline,
    error::CommandError,
    handler::command::CommandContext,
};

/// The approximate memory that a member of the result needs in addition to its name.
const MEMBER_BYTES: usize = 160;

/// The maximum number of members that a set stores inline, which means in the value of its key.
const INLINE_MEMBERS_MAX: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetOperator {
    Union,
    Inter,
    Diff,
}

/// Combines the scores that a member has in two operands.
pub(super) type Aggregate = fn(f64, f64) -> f64;

pub(super) struct Operand {
    set: Collection,
    has_scores: bool,
    pub(super) weight: f64,
}

pub(super) struct Combination {
    pub(super) operator: SetOperator,
    pub(super) operands: Vec<Operand>,
    pub(super) aggregate: Aggregate,
    /// The number of members at which counting stops.
    pub(super) limit: Option<NonZeroU64>,
}

impl Combination {
    /// Returns the number of members in an intersection.
    pub(super) fn count(&mut self, context: &mut CommandContext<'_>) -> Result<u64, CommandError> {
        let limit = self.limit.map_or(u64::MAX, NonZeroU64::get);
        let mut count = 0;
        self.visit_members(context.view, context.deadline, |_, _| {
            count += 1;
            Ok(if count == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(count)
    }

    /// Returns the members of the result with their scores.
    pub(super) fn scores(
        &mut self,
        context: &mut CommandContext<'_>,
    ) -> Result<HashMap<Bytes, f64>, CommandError> {
        let aggregate = self.aggregate;
        let mut scores = HashMap::new();
        self.visit_members(context.view, context.deadline, |member, score| {
            if let Some(total) = scores.get_mut(&member) {
                *total = aggregate(*total, score);
            } else {
                context.state.meter.add(&context.node.reply_budget, MEMBER_BYTES + member.len())?;
                scores.insert(detached(member), score);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(scores)
    }

    /// Passes each member of the result to `visit` with its score. In a union, a member is passed
    /// once for each operand that contains it.
    fn visit_members(
        &mut self,
        view: &mut TransactionView,
        deadline: &Deadline,
        mut visit: impl FnMut(Bytes, f64) -> Result<ControlFlow<()>, CommandError>,
    ) -> Result<(), CommandError> {
        // An intersection starts with its smallest operand. A union is sorted only because Redis
        // does so, and the order affects the rounding of sums.
        if self.operator != SetOperator::Diff {
            self.operands.sort_by_key(|operand| operand.set.len());
        }

        // A union reads all operands. The other operators read the first operand, and only look up
        // its members in the others.
        let source_count =
            if self.operator == SetOperator::Union { self.operands.len() } else { 1 };
        let (sources, filters) = self.operands.split_at(source_count);

        for source in sources {
            source.set.visit(
                view,
                0..source.set.len(),
                Forward.is_reverse(),
                |view, element| {
                    deadline.check()?;
                    // A weight of 0 times an infinite score is NaN, which `sum` turns into 0.
                    let score = sum(0.0, source.score(element.sort_key));
                    let flow = match self.apply_filters(view, filters, &element.payload, score)? {
                        Some(score) => visit(element.payload, score)?,
                        None => ControlFlow::Continue(()),
                    };
                    Ok::<_, CommandError>(flow.is_continue())
                },
            )?;
        }
        Ok(())
    }

    /// Looks up a member in the other operands of an intersection or a difference. Returns its
    /// aggregated score, or `None` if the member is not part of the result.
    fn apply_filters(
        &self,
        view: &mut TransactionView,
        filters: &[Operand],
        member: &[u8],
        mut score: f64,
    ) -> Result<Option<f64>, ViewError> {
        for other in filters {
            match (self.operator, other.set.sort_key_of(view, member)?) {
                (SetOperator::Inter, Some(key)) => {
                    score = (self.aggregate)(score, other.score(key))
                }
                (SetOperator::Diff, None) => {}
                _ => return Ok(None),
            }
        }

        Ok(Some(score))
    }
}

impl Operand {
    pub(super) fn open(
        context: &mut CommandContext<'_>,
        name: &[u8],
    ) -> Result<Self, CommandError> {
        let sorted_set = Collection::open(context.view, context.key(name)?, SortedSet);
        let (set, has_scores) = match sorted_set {
            Err(ViewError::WrongType) => (open(context, name, Set)?, false),
            set => (set?, true),
        };

        // An open inline set keeps the byte offset of each member in memory.
        let positions = set.len().min(INLINE_MEMBERS_MAX) as usize;
        context.charge(size_of::<Self>() + positions * size_of::<usize>())?;
        Ok(Self { set, has_scores, weight: 1.0 })
    }

    fn score(&self, sort_key: u128) -> f64 {
        self.weight * if self.has_scores { score_of(sort_key) } else { 1.0 }
    }
}

/// As in Redis, a result that is not a number counts as 0.
pub(super) fn sum(a: f64, b: f64) -> f64 {
    if (a + b).is_nan() { 0.0 } else { a + b }
}

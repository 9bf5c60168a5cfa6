//! Unions, intersections and differences of sorted sets. The members of a plain set have the
//! score 1.

use std::collections::HashMap;

use bytes::Bytes;
use kvstore_service::{Collection, Element, TransactionView, ViewError, parse_score, score_key};
use kvstore_types::CollectionKind::{Set, SortedSet};

use super::{
    collections::{detached, open, parse_at_least, store},
    sorted_sets::{member_with_score, score_of},
};
use crate::{
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The approximate memory that a member of the result needs in addition to its name.
const MEMBER_BYTES: usize = 160;
/// The maximum number of members that a set stores inline, which means in the value of its key.
const INLINE_MEMBERS_MAX: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOperator {
    Union,
    Inter,
    Diff,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SetOutput {
    /// The reply lists the members, as for `ZINTER`.
    Members,
    /// The members are stored under a destination key, as for `ZINTERSTORE`.
    Store,
    /// The reply is the cardinality, which is the number of members, as for `ZINTERCARD`.
    Card,
}

/// Combines the scores that a member has in two operands.
type Aggregate = fn(f64, f64) -> f64;

struct Operand {
    set: Collection,
    has_scores: bool,
    weight: f64,
}

struct Combination {
    operator: SetOperator,
    output: SetOutput,
    operands: Vec<Operand>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The count at which to stop, or 0.
    limit: u64,
}

/// Implements `ZUNION`, `ZINTER`, `ZDIFF` and their variants. `name` is the command's name, and the
/// arguments are `[destination] numkeys key... [options]`.
pub(super) fn combine(
    context: &mut CommandContext<'_>,
    name: &str,
    (operator, output): (SetOperator, SetOutput),
    arguments: &[Bytes],
) -> CommandResult {
    let (destination, arguments) = match (output, arguments) {
        (SetOutput::Store, [destination, rest @ ..]) => (Some(destination), rest),
        _ => (None, arguments),
    };
    let ([count], rest) = split(arguments)?;
    let count @ 1.. = parse_integer(count)? else {
        return Err(format!("ERR at least 1 input key is needed for '{name}' command").into());
    };
    let (names, options) = rest.split_at_checked(count.unsigned_abs() as usize).ok_or(SYNTAX)?;

    let operands =
        names.iter().map(|name| Operand::open(context, name)).collect::<Result<_, _>>()?;
    let mut combination =
        Combination { operator, output, operands, aggregate: sum, with_scores: false, limit: 0 };
    combination.parse_options(options)?;

    let (count, scores) = combination.compute(context)?;
    // A sort key is an integer that orders like its score, so this sorts by score and then by name.
    let mut sorted =
        Vec::from_iter(scores.into_iter().map(|(member, score)| (score_key(score), member)));
    sorted.sort_unstable();
    let sorted = sorted.into_iter().map(|(key, member)| Element::new(key, member));

    if let Some(destination) = destination {
        return store(context, (destination, SortedSet), sorted);
    }

    Ok(if output == SetOutput::Card {
        count.into()
    } else if combination.with_scores {
        Reply::Pairs(sorted.flat_map(member_with_score).collect())
    } else {
        Reply::Array(sorted.map(|element| Reply::Bulk(element.payload)).collect())
    })
}

impl Operand {
    fn open(context: &mut CommandContext<'_>, name: &[u8]) -> Result<Self, CommandError> {
        let sorted_set = Collection::open(context.view, context.key(name)?, SortedSet);
        let (set, has_scores) = match sorted_set {
            Err(ViewError::WrongType) => (open(context, name, Set)?, false),
            set => (set?, true),
        };

        // An inline set keeps the position of each member.
        let positions = set.len().min(INLINE_MEMBERS_MAX) as usize;
        context.charge(size_of::<Self>() + positions * size_of::<usize>())?;
        Ok(Self { set, has_scores, weight: 1.0 })
    }

    fn score(&self, sort_key: u128) -> f64 {
        self.weight * if self.has_scores { score_of(sort_key) } else { 1.0 }
    }
}

impl Combination {
    fn parse_options(&mut self, mut options: &[Bytes]) -> Result<(), CommandError> {
        let is_weighted = self.operator != SetOperator::Diff && self.output != SetOutput::Card;

        while let Some((option, rest)) = options.split_first() {
            options = match (keyword(option).as_str(), rest) {
                ("weights", _) if is_weighted => {
                    let (weights, rest) =
                        rest.split_at_checked(self.operands.len()).ok_or(SYNTAX)?;
                    for (operand, weight) in self.operands.iter_mut().zip(weights) {
                        operand.weight = parse_score(weight)
                            .ok_or(CommandError::text("ERR weight value is not a float"))?;
                    }
                    rest
                }
                ("aggregate", [function, rest @ ..]) if is_weighted => {
                    self.aggregate = parse_aggregate(function)?;
                    rest
                }
                ("withscores", _) if self.output == SetOutput::Members => {
                    self.with_scores = true;
                    rest
                }
                ("limit", [limit, rest @ ..]) if self.output == SetOutput::Card => {
                    self.limit = parse_at_least(limit, 0, "ERR LIMIT can't be negative")?;
                    rest
                }
                _ => return Err(SYNTAX),
            };
        }

        Ok(())
    }

    /// Returns the number of members, which only `SetOutput::Card` uses, and the members with their
    /// scores, which that output leaves empty.
    fn compute(
        &mut self,
        context: &mut CommandContext<'_>,
    ) -> Result<(u64, HashMap<Bytes, f64>), CommandError> {
        // Redis also sorts the operands of a union, and the order affects the rounding of sums.
        if self.operator != SetOperator::Diff {
            self.operands.sort_by_key(|operand| operand.set.len());
        }

        // A union visits all operands. The other operators visit the first operand, and only look
        // up its members in the others.
        let source_count =
            if self.operator == SetOperator::Union { self.operands.len() } else { 1 };
        let (sources, filters) = self.operands.split_at(source_count);

        let mut count = 0;
        let mut scores = HashMap::new();
        for source in sources {
            let reverse = false;
            source.set.visit(context.view, 0..source.set.len(), reverse, |view, element| {
                context.deadline.check()?;
                // A weight of 0 times an infinite score is NaN, which `sum` turns into 0.
                let score = sum(0.0, source.score(element.sort_key));
                let Some(score) = self.apply_filters(view, filters, &element.payload, score)?
                else {
                    // The member is not in the result. Returning `true` continues the visit.
                    return Ok(true);
                };

                count += 1;
                if let Some(total) = scores.get_mut(&element.payload) {
                    *total = (self.aggregate)(*total, score);
                } else if self.output != SetOutput::Card {
                    let bytes = MEMBER_BYTES + element.payload.len();
                    context.state.meter.add(&context.node.reply_budget, bytes)?;
                    scores.insert(detached(element.payload), score);
                }
                // `count` is at least 1 here, so a limit of 0 never stops the visit.
                Ok::<_, CommandError>(count != self.limit)
            })?;
        }

        Ok((count, scores))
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

fn parse_aggregate(argument: &[u8]) -> Result<Aggregate, CommandError> {
    match keyword(argument).as_str() {
        "sum" => Ok(sum),
        "min" => Ok(f64::min),
        "max" => Ok(f64::max),
        _ => Err(SYNTAX),
    }
}

/// As in Redis, a result that is not a number counts as 0.
fn sum(a: f64, b: f64) -> f64 {
    if (a + b).is_nan() { 0.0 } else { a + b }
}

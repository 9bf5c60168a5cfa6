//! Implements `ZUNION`, `ZINTER`, `ZDIFF` and their variants, by parsing their arguments and
//! formatting the result of `combination.rs`.

use std::num::NonZeroU64;

use bytes::Bytes;
use kvstore_structures::{Element, parse_score, score_key};
use kvstore_types::CollectionKind::SortedSet;

use super::{
    combination::{Aggregate, Combination, Operand, SetOperator, sum},
    member_with_score,
};
use crate::{
    commands::{collections::store, options::counts::parse_at_least},
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetOutput {
    /// The reply lists the members, as for `ZINTER`.
    Members,
    /// The members are stored under a destination key, as for `ZINTERSTORE`.
    Store,
    /// The reply is the cardinality, which is the number of members, as for `ZINTERCARD`.
    Card,
}

struct Request {
    combination: Combination,
    output: SetOutput,
    with_scores: bool,
}

/// `name` is the command's name, and the arguments are `[destination] numkeys key... [options]`.
pub(crate) fn combine(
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
    let mut request = Request {
        combination: Combination { operator, operands, aggregate: sum, limit: None },
        output,
        with_scores: false,
    };
    request.parse_options(options)?;
    let Request { mut combination, with_scores, .. } = request;

    if output == SetOutput::Card {
        return Ok(combination.count(context)?.into());
    }

    let scores = combination.scores(context)?;
    // A sort key is an integer that orders like its score, so this sorts by score and then by name.
    let mut sorted =
        Vec::from_iter(scores.into_iter().map(|(member, score)| (score_key(score), member)));
    sorted.sort_unstable();
    let sorted = sorted.into_iter().map(|(key, member)| Element::new(key, member));

    if let Some(destination) = destination {
        return store(context, destination, SortedSet, sorted);
    }

    Ok(if with_scores {
        Reply::Pairs(sorted.flat_map(member_with_score).collect())
    } else {
        Reply::Array(sorted.map(|element| Reply::Bulk(element.payload)).collect())
    })
}

impl Request {
    fn parse_options(&mut self, mut options: &[Bytes]) -> Result<(), CommandError> {
        let is_weighted =
            self.combination.operator != SetOperator::Diff && self.output != SetOutput::Card;

        while let Some((option, rest)) = options.split_first() {
            options = match (keyword(option).as_str(), rest) {
                ("weights", _) if is_weighted => {
                    let (weights, rest) =
                        rest.split_at_checked(self.combination.operands.len()).ok_or(SYNTAX)?;
                    for (operand, weight) in self.combination.operands.iter_mut().zip(weights) {
                        operand.weight = parse_score(weight)
                            .ok_or(CommandError::text("ERR weight value is not a float"))?;
                    }
                    rest
                }
                ("aggregate", [function, rest @ ..]) if is_weighted => {
                    self.combination.aggregate = parse_aggregate(function)?;
                    rest
                }
                ("withscores", _) if self.output == SetOutput::Members => {
                    self.with_scores = true;
                    rest
                }
                ("limit", [limit, rest @ ..]) if self.output == SetOutput::Card => {
                    let limit = parse_at_least(limit, 0, "ERR LIMIT can't be negative")?;
                    self.combination.limit = NonZeroU64::new(limit);
                    rest
                }
                _ => return Err(SYNTAX),
            };
        }

        Ok(())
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

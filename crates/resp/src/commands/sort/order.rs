//! Orders the elements of `SORT` by their *weights*, which are the elements themselves or the values
//! that a `BY` pattern names. Elements with equal weights are ordered by their bytes.

use std::ops::Range;

use bytes::Bytes;
use kvstore_service::{parse_score, score_key};

use super::patterns::Pattern;
use crate::{commands::ranks::Direction, error::CommandError, handler::command::CommandContext};

const NOT_A_NUMBER: CommandError =
    CommandError::text("ERR One or more scores can't be converted into double");

/// The bytes that C counts as white space.
const WHITE_SPACE: [u8; 6] = *b" \t\n\x0b\x0c\r";

#[derive(Clone, Copy)]
pub(super) enum Comparison {
    Numbers,
    /// The option `ALPHA`.
    Bytes,
}

pub(super) struct SortOrder<'a> {
    pub(super) weights: Pattern<'a>,
    pub(super) comparison: Comparison,
    pub(super) direction: Direction,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct WeightedElement {
    weight: Weight,
    element: Bytes,
}

/// All weights of one command have the same variant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Weight {
    /// An integer that orders like the number.
    Number(u128),
    /// A missing value comes before all others.
    Bytes(Option<Bytes>),
}

impl SortOrder<'_> {
    /// Returns the elements that have these positions after sorting.
    pub(super) fn sort(
        &self,
        context: &mut CommandContext<'_>,
        elements: Vec<Bytes>,
        positions: Range<u64>,
    ) -> Result<Vec<Bytes>, CommandError> {
        let mut weighted = self.weigh(context, elements)?;
        let compare = |a: &WeightedElement, b: &WeightedElement| match self.direction {
            Direction::Forward => a.cmp(b),
            Direction::Reverse => b.cmp(a),
        };

        // The elements beyond the last position need no order among themselves.
        let end = positions.end as usize;
        if end < weighted.len() {
            weighted.select_nth_unstable_by(end, compare);
            weighted.truncate(end);
        }
        weighted.sort_unstable_by(compare);

        let selected = weighted.into_iter().skip(positions.start as usize);
        Ok(selected.map(|weighted| weighted.element).collect())
    }

    fn weigh(
        &self,
        context: &mut CommandContext<'_>,
        elements: Vec<Bytes>,
    ) -> Result<Vec<WeightedElement>, CommandError> {
        context.charge(elements.len() * size_of::<WeightedElement>())?;
        let values = self.weights.look_up(context, &elements)?;

        let mut weighted = Vec::with_capacity(elements.len());
        for (element, value) in elements.into_iter().zip(values) {
            context.check_deadline()?;
            let weight = match self.comparison {
                Comparison::Numbers => {
                    let number = parse_weight(&value.unwrap_or_default()).ok_or(NOT_A_NUMBER)?;
                    Weight::Number(score_key(number))
                }
                Comparison::Bytes => Weight::Bytes(value),
            };
            weighted.push(WeightedElement { weight, element });
        }
        Ok(weighted)
    }
}

/// Redis reads a weight as a C string, and less strictly than a score. The text therefore ends at a
/// NUL, may begin with white space, and counts as 0 if it is empty.
fn parse_weight(value: &[u8]) -> Option<f64> {
    let text = value.split(|byte| *byte == 0).next()?;
    if text.is_empty() {
        return Some(0.0);
    }

    let start = text.iter().position(|byte| !WHITE_SPACE.contains(byte))?;
    parse_score(text.get(start..)?)
}

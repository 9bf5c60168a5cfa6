//! Orders the elements of `SORT` by their *weights*, which are the elements themselves or the values
//! that a `BY` pattern names. Elements with equal weights are ordered by their bytes.
//!
//! The elements are weighed in batches while the collection is read. Those that `LIMIT` cannot select
//! are dropped along the way, so the memory depends on the limit instead of the collection.

use std::{cmp::Ordering, ops::Range};

use bytes::Bytes;
use kvstore_structures::{Collection, parse_score, score_key};

use super::patterns::Pattern;
use crate::{
    commands::collections::{range_replies::detached, ranks::Direction},
    error::CommandError,
    handler::command::CommandContext,
    limits::{SORT_BATCH_BYTES, SORT_LOOKUP_KEYS},
};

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

/// The elements that may still be part of the result.
struct Selection<'a> {
    order: &'a SortOrder<'a>,
    /// The number of leading elements of the sorted collection that the result needs.
    needed: usize,
    weighted: Vec<WeightedElement>,
    /// The elements whose weights have not been read yet, and their total length.
    batch: Vec<Bytes>,
    batch_bytes: usize,
    /// The memory that was charged before the first element was read.
    charged_before: usize,
}

impl SortOrder<'_> {
    /// Returns the elements that have these positions after sorting.
    pub(super) fn sort(
        &self,
        context: &mut CommandContext<'_>,
        source: &Collection,
        positions: Range<u64>,
    ) -> Result<Vec<Bytes>, CommandError> {
        let mut selection = Selection {
            order: self,
            needed: positions.end as usize,
            weighted: Vec::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            charged_before: context.state.meter.bytes(),
        };

        let CommandContext { node, table, client, view, state, deadline } = context;
        source.visit(view, 0..source.len(), Direction::Forward.is_reverse(), |view, element| {
            let mut context = CommandContext { node, table, client, view, state, deadline };
            selection.add(&mut context, detached(element.payload))?;
            Ok::<_, CommandError>(true)
        })?;
        selection.weigh_batch(context)?;

        selection.drop_surplus();
        selection.weighted.sort_unstable_by(|a, b| self.compare(a, b));

        let selected = selection.weighted.into_iter().skip(positions.start as usize);
        Ok(selected.map(|weighted| weighted.element).collect())
    }

    fn compare(&self, a: &WeightedElement, b: &WeightedElement) -> Ordering {
        match self.direction {
            Direction::Forward => a.cmp(b),
            Direction::Reverse => b.cmp(a),
        }
    }

    fn weight_of(&self, value: Option<Bytes>) -> Result<Weight, CommandError> {
        match self.comparison {
            Comparison::Numbers => {
                let number = parse_weight(&value.unwrap_or_default()).ok_or(NOT_A_NUMBER)?;
                Ok(Weight::Number(score_key(number)))
            }
            Comparison::Bytes => Ok(Weight::Bytes(value)),
        }
    }
}

impl Selection<'_> {
    fn add(
        &mut self,
        context: &mut CommandContext<'_>,
        element: Bytes,
    ) -> Result<(), CommandError> {
        context.check_deadline()?;
        context.charge(size_of::<Bytes>() + element.len())?;
        self.batch_bytes += element.len();
        self.batch.push(element);

        let is_full = self.batch.len() >= SORT_LOOKUP_KEYS || self.batch_bytes >= SORT_BATCH_BYTES;
        if !is_full {
            return Ok(());
        }
        self.weigh_batch(context)?;

        // Waiting until half of the elements can be dropped compares each one only a few times.
        if self.weighted.len() / 2 >= self.needed {
            self.drop_surplus();
            let kept_bytes: usize = self.weighted.iter().map(WeightedElement::memory_bytes).sum();
            context.state.meter.release_to(self.charged_before + kept_bytes);
        }
        Ok(())
    }

    fn weigh_batch(&mut self, context: &mut CommandContext<'_>) -> Result<(), CommandError> {
        context.charge(self.batch.len() * size_of::<WeightedElement>())?;
        let values = self.order.weights.look_up(context, &self.batch)?;

        for (element, value) in self.batch.drain(..).zip(values) {
            context.check_deadline()?;
            let weight = self.order.weight_of(value)?;
            self.weighted.push(WeightedElement { weight, element });
        }
        self.batch_bytes = 0;
        Ok(())
    }

    /// Keeps only the needed elements, in no particular order.
    fn drop_surplus(&mut self) {
        if self.needed < self.weighted.len() {
            self.weighted.select_nth_unstable_by(self.needed, |a, b| self.order.compare(a, b));
            self.weighted.truncate(self.needed);
        }
    }
}

impl WeightedElement {
    /// This includes the spare capacity of the list of elements.
    fn memory_bytes(&self) -> usize {
        let weight_bytes = match &self.weight {
            Weight::Bytes(Some(value)) => value.len(),
            Weight::Bytes(None) | Weight::Number(_) => 0,
        };
        2 * size_of::<Self>() + self.element.len() + weight_bytes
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

//! Applies the `TYPE` option of `SCAN` to a page of keys that was listed without values.
//!
//! The media type decides the type of every entry except JSON, which is a hash if it is an object.
//! Values are therefore read only for JSON entries whose names match the pattern.

use kvstore_structures::TransactionValue;
use kvstore_types::Key;

use super::matching_names::MatchingNames;
use crate::{
    commands::value_types::type_name, error::CommandError, handler::command::CommandContext,
};

pub(super) struct TypeFilter<'a> {
    wanted: &'a str,
    /// The keys of the page that have the wanted type, or may have it.
    candidates: Vec<(Key, Candidate)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Candidate {
    Wanted,
    NeedsValue,
}

impl<'a> TypeFilter<'a> {
    pub(super) const fn new(wanted: &'a str) -> Self {
        Self { wanted, candidates: Vec::new() }
    }

    /// `content` has a value only if this transaction has written it.
    pub(super) fn add(
        &mut self,
        key: &Key,
        content: &TransactionValue,
        matches: &MatchingNames<'_>,
    ) -> Result<(), CommandError> {
        let is_unread_json = content.is_json() && content.bytes.is_empty();
        if !is_unread_json {
            if type_name(content) == self.wanted {
                self.candidates.push((key.clone(), Candidate::Wanted));
            }
        } else if matches!(self.wanted, "hash" | "string") && matches.may_match(key)? {
            self.candidates.push((key.clone(), Candidate::NeedsValue));
        }
        Ok(())
    }

    /// Reads the values that are needed, and passes on the keys of the wanted type in their order.
    pub(super) fn finish_page(
        &mut self,
        context: &mut CommandContext<'_>,
        matches: &mut MatchingNames<'_>,
    ) -> Result<(), CommandError> {
        let unread: Vec<Key> = (self.candidates.iter())
            .filter(|(_, candidate)| *candidate == Candidate::NeedsValue)
            .map(|(key, _)| key.clone())
            .collect();

        let deadline = context.deadline;
        let mut verdicts = Vec::with_capacity(unread.len());
        context.view.visit_listed_values(&unread, |content| {
            verdicts.push(content.is_some_and(|content| type_name(content) == self.wanted));
            deadline.check()
        })?;

        let mut verdicts = verdicts.into_iter();
        for (key, candidate) in self.candidates.drain(..) {
            if candidate == Candidate::Wanted || verdicts.next() == Some(true) {
                matches.add(&key)?;
            }
        }
        Ok(())
    }
}

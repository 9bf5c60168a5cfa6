//! A state of the search, consisting of the operations that have been linearized so far and the
//! resulting state of the key.

use super::history::{CompletedOperation, KeyHistory};
use super::register::Register;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct SearchState {
    /// All completed operations before this index are linearized.
    base: u32,
    /// The indexes after `base` that are also linearized, in ascending order.
    ahead: Vec<u32>,
    /// The number of linearized pending operations in each group.
    pub(super) used: Vec<u16>,
    pub(super) register: Register,
}

impl SearchState {
    pub(super) fn initial(history: &KeyHistory) -> SearchState {
        SearchState {
            base: 0,
            ahead: Vec::new(),
            used: vec![0; history.pending.len()],
            register: Register::EMPTY,
        }
    }

    /// Returns whether every completed operation is linearized.
    pub(super) fn is_complete(&self, history: &KeyHistory) -> bool {
        self.base as usize == history.completed.len()
    }

    /// Returns the completed operations that may be linearized next, which are those invoked before
    /// the earliest response among the remaining operations. Also returns the time of that
    /// response.
    pub(super) fn candidates<'a>(
        &self,
        history: &'a KeyHistory,
    ) -> (Vec<(u32, &'a CompletedOperation)>, u64) {
        let mut candidates = Vec::new();
        let mut earliest_response = u64::MAX;
        let remaining = (self.base..).zip(history.completed.iter().skip(self.base as usize));
        for (index, completed) in
            remaining.filter(|(index, _)| self.ahead.binary_search(index).is_err())
        {
            if completed.invoked > earliest_response {
                break;
            }
            earliest_response = earliest_response.min(completed.returned);
            candidates.push((index, completed));
        }
        (candidates, earliest_response)
    }

    /// Linearizes a completed operation.
    pub(super) fn linearize(&mut self, index: u32, register: Register) {
        self.register = register;
        if let Err(at) = self.ahead.binary_search(&index) {
            self.ahead.insert(at, index);
        }
        let contiguous =
            self.ahead.iter().zip(self.base..).take_while(|(ahead, base)| *ahead == base).count();
        self.ahead.drain(..contiguous);
        self.base += u32::try_from(contiguous).unwrap_or(u32::MAX);
    }
}

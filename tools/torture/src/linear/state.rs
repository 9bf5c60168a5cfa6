//! A state of the search, consisting of the operations that have been linearized so far and the
//! resulting state of the model.

use super::model::{CompletedOperation, History, Model};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct SearchState<M> {
    /// All completed operations before this index are linearized.
    base: u32,
    /// The indexes after `base` that are also linearized, in ascending order.
    ahead: Vec<u32>,
    /// The number of linearized pending operations in each group.
    pub(super) used: Vec<u16>,
    pub(super) model: M,
}

impl<M: Model> SearchState<M> {
    pub(super) fn initial(history: &History<M>) -> Self {
        SearchState {
            base: 0,
            ahead: Vec::new(),
            used: vec![0; history.pending.len()],
            model: M::default(),
        }
    }

    /// Returns whether every completed operation is linearized.
    pub(super) fn is_complete(&self, history: &History<M>) -> bool {
        self.base as usize == history.completed.len()
    }

    /// Returns the completed operations that may be linearized next, which are those invoked before
    /// the earliest response among the remaining operations. Also returns the time of that
    /// response.
    pub(super) fn candidates<'a>(
        &self,
        history: &'a History<M>,
    ) -> (Vec<(u32, &'a CompletedOperation<M>)>, u64) {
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
            let is_waiting = completed.follows_previous
                && index > self.base
                && self.ahead.binary_search(&(index - 1)).is_err();
            if !is_waiting {
                candidates.push((index, completed));
            }
        }
        (candidates, earliest_response)
    }

    /// Returns a copy in which the model has another state.
    pub(super) fn with_model(&self, model: M) -> Self {
        Self { base: self.base, ahead: self.ahead.clone(), used: self.used.clone(), model }
    }

    /// Marks a completed operation as linearized.
    pub(super) fn linearize(&mut self, index: u32) {
        if let Err(at) = self.ahead.binary_search(&index) {
            self.ahead.insert(at, index);
        }
        let contiguous =
            self.ahead.iter().zip(self.base..).take_while(|(ahead, base)| *ahead == base).count();
        self.ahead.drain(..contiguous);
        self.base += u32::try_from(contiguous).unwrap_or(u32::MAX);
    }
}

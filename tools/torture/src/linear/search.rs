//! Searches for a linearization of a history, using depth-first search with backtracking.
//! Visited states are memoized.

use std::collections::HashSet;

use foldhash::fast::RandomState;

use super::model::{CompletedOperation, History, Model, PendingOperation};
use super::state::SearchState;

pub(crate) enum SearchOutcome<M> {
    Linearizable,
    NotLinearizable(PartialLinearization<M>),
    LimitReached,
}

/// Describes the longest partial linearizations, for use in a violation report.
#[derive(Debug)]
pub(crate) struct PartialLinearization<M> {
    /// The index of the first operation that cannot be linearized before its response.
    pub(crate) original_index: Option<usize>,
    /// The distinct states of the model at the end of these linearizations.
    pub(crate) states: Vec<M>,
    /// The indexes of the last operations in one of these linearizations.
    pub(crate) order: Vec<usize>,
}

/// The maximum number of states in a report.
const MAX_REPORTED_STATES: usize = 4;

/// The maximum number of operations from a partial linearization in a report.
const MAX_REPORTED_OPERATIONS: usize = 6;

/// One step of a linearization, consisting of the index of the previous step and the index of the
/// operation.
struct LinearizationStep {
    previous: usize,
    original_index: usize,
}

struct LinearizationSearch<'a, M: Model> {
    history: &'a History<M>,
    steps: Vec<LinearizationStep>,
    visited: HashSet<SearchState<M>, RandomState>,
    /// The stack of states to visit, each with its last step.
    stack: Vec<(SearchState<M>, usize)>,
    /// The best progress of any partial linearization so far. Progress is measured as the earliest
    /// response time among the operations that are not yet linearized.
    furthest: u64,
    /// The final state of the model and the index of the last step, for the linearizations that
    /// reached `furthest`.
    furthest_states: Vec<(M, usize)>,
}

/// Searches for a linearization, visiting at most `max_states` states.
pub(crate) fn search<M: Model>(history: &History<M>, max_states: usize) -> SearchOutcome<M> {
    let mut search = LinearizationSearch {
        history,
        steps: Vec::new(),
        visited: HashSet::default(),
        stack: Vec::new(),
        furthest: 0,
        furthest_states: Vec::new(),
    };
    search.steps.push(LinearizationStep { previous: 0, original_index: usize::MAX });
    search.stack.push((SearchState::initial(history), 0));
    while let Some((state, step)) = search.stack.pop() {
        if search.visited.len() >= max_states {
            return SearchOutcome::LimitReached;
        }
        if search.visit(state, step) {
            return SearchOutcome::Linearizable;
        }
    }
    SearchOutcome::NotLinearizable(search.partial())
}

impl<'a, M: Model> LinearizationSearch<'a, M> {
    /// Visits a state and pushes its successors. Returns whether the linearization is complete.
    fn visit(&mut self, mut state: SearchState<M>, mut step: usize) -> bool {
        let (next, earliest_response) = self.linearize_reads(&mut state, &mut step);
        if state.is_complete(self.history) {
            return true;
        }
        if !self.visited.insert(state.clone()) {
            return false;
        }
        self.keep_longest(earliest_response, &state.model, step);
        self.push_pending(&state, step, earliest_response);
        self.push_expired(&state, step, earliest_response);
        self.push_completed(&state, step, next);
        false
    }

    /// Greedily linearizes all operations that are valid in this state and do not change it, such
    /// as reads. This is safe because delaying them cannot help. Returns the operations that may
    /// come next, and the earliest response time among the remaining operations.
    fn linearize_reads(
        &mut self,
        state: &mut SearchState<M>,
        step: &mut usize,
    ) -> (Vec<(u32, &'a CompletedOperation<M>)>, u64) {
        loop {
            let (next, earliest_response) = state.candidates(self.history);
            let mut progressed = false;
            for (index, completed) in &next {
                if !M::is_read(completed)
                    || state.model.after(completed).as_ref() != Some(&state.model)
                {
                    continue;
                }
                state.linearize(*index);
                *step = self.step(*step, completed.original_index);
                progressed = true;
            }
            if !progressed {
                return (next, earliest_response);
            }
        }
    }

    /// Pushes the pending operations. They are pushed first so that they are tried last, because
    /// most of them had no effect.
    fn push_pending(&mut self, state: &SearchState<M>, step: usize, earliest_response: u64) {
        let history = self.history;
        for (group_index, group) in history.pending.iter().enumerate() {
            let used = state.used.get(group_index).copied().unwrap_or(u16::MAX);
            let Some(PendingOperation { original_index, invoked }) = group
                .operations
                .get(usize::from(used))
                .filter(|pending| pending.invoked <= earliest_response)
            else {
                continue;
            };
            if let Some(model) = state.model.after_pending(&group.call, *invoked) {
                let mut state = state.with_model(model);
                if let Some(used) = state.used.get_mut(group_index) {
                    *used += 1;
                }
                let step = self.step(step, *original_index);
                self.stack.push((state, step));
            }
        }
    }

    /// Pushes the states in which an entry expires before all remaining operations. This is
    /// possible if the entry's TTL has elapsed by `earliest_response`, which is the earliest
    /// response time among those operations.
    fn push_expired(&mut self, state: &SearchState<M>, step: usize, earliest_response: u64) {
        for model in state.model.after_expiry(earliest_response) {
            self.stack.push((state.with_model(model), step));
        }
    }

    /// Pushes the completed operations so that they are tried in the order of their responses.
    fn push_completed(
        &mut self,
        state: &SearchState<M>,
        step: usize,
        mut next: Vec<(u32, &'a CompletedOperation<M>)>,
    ) {
        // Revisions increase monotonically, so only the put with the lowest revision can come next.
        let min_revision =
            next.iter().filter_map(|(_, completed)| M::revision(&completed.outcome)).min();
        next.retain(|(_, completed)| {
            M::revision(&completed.outcome).is_none_or(|revision| Some(revision) == min_revision)
        });
        next.sort_by_key(|(_, completed)| std::cmp::Reverse(completed.returned));
        for (index, completed) in next {
            if let Some(model) = state.model.after(completed) {
                let mut state = state.with_model(model);
                state.linearize(index);
                let step = self.step(step, completed.original_index);
                self.stack.push((state, step));
            }
        }
    }

    fn step(&mut self, previous: usize, original_index: usize) -> usize {
        self.steps.push(LinearizationStep { previous, original_index });
        self.steps.len() - 1
    }

    fn keep_longest(&mut self, earliest_response: u64, model: &M, step: usize) {
        if earliest_response > self.furthest {
            self.furthest = earliest_response;
            self.furthest_states.clear();
        }
        let is_new = self.furthest_states.iter().all(|(known, _)| known != model);
        if earliest_response == self.furthest
            && is_new
            && self.furthest_states.len() < MAX_REPORTED_STATES
        {
            self.furthest_states.push((model.clone(), step));
        }
    }

    fn partial(&self) -> PartialLinearization<M> {
        let completed =
            self.history.completed.iter().find(|completed| completed.returned == self.furthest);
        let mut order = Vec::new();
        let mut at = self.furthest_states.first().map_or(0, |(_, step)| *step);
        while let Some(step) =
            self.steps.get(at).filter(|_| at != 0 && order.len() < MAX_REPORTED_OPERATIONS)
        {
            order.push(step.original_index);
            at = step.previous;
        }
        order.reverse();
        PartialLinearization {
            original_index: completed.map(|completed| completed.original_index),
            states: self.furthest_states.iter().map(|(model, _)| model.clone()).collect(),
            order,
        }
    }
}

//! The inputs of the search: a sequential model, and a history of calls to it.

use std::hash::Hash;

/// A state of a sequential specification. The default value is the initial state.
pub(crate) trait Model: Clone + Default + Eq + Hash {
    type Call: PartialEq;
    type Outcome;

    /// Returns the state after an operation, or `None` if its outcome is invalid in this state.
    fn after(&self, operation: &CompletedOperation<Self>) -> Option<Self>;

    /// Returns the state after `call` took effect without a response, or `None` if it would have no
    /// effect.
    fn after_pending(&self, call: &Self::Call, invoked: u64) -> Option<Self>;

    /// Returns the states that result if one key expires by the given time.
    fn after_expiry(&self, by: u64) -> impl IntoIterator<Item = Self>;

    /// Returns whether the outcome proves that the operation changed nothing, in whichever state it
    /// ran.
    fn is_read(operation: &CompletedOperation<Self>) -> bool;

    /// Returns the revision of a write, if its outcome has one.
    fn revision(_outcome: &Self::Outcome) -> Option<u64> {
        None
    }
}

pub(crate) struct History<M: Model> {
    /// Completed operations, sorted by invocation time.
    pub(super) completed: Vec<CompletedOperation<M>>,
    pub(super) pending: Vec<PendingGroup<M>>,
}

/// A completed operation, which took effect between its invocation and its response.
pub(crate) struct CompletedOperation<M: Model> {
    /// The index in the original list of operations.
    pub(crate) original_index: usize,
    pub(crate) call: M::Call,
    pub(crate) outcome: M::Outcome,
    pub(crate) invoked: u64,
    pub(crate) returned: u64,
    /// Whether it must take effect after the operation that was added before it, as in a pipeline.
    /// Both must have the same invocation time, so that they stay adjacent.
    pub(crate) follows_previous: bool,
}

/// A pending operation, which may take effect at any time after its invocation, or never.
pub(crate) struct PendingOperation {
    pub(crate) original_index: usize,
    pub(crate) invoked: u64,
}

/// Pending operations with the same effect, sorted by invocation time. They are indistinguishable,
/// so the search needs to try them only in this order (symmetry reduction).
pub(super) struct PendingGroup<M: Model> {
    pub(super) call: M::Call,
    pub(super) operations: Vec<PendingOperation>,
}

impl<M: Model> History<M> {
    pub(crate) const fn new() -> Self {
        Self { completed: Vec::new(), pending: Vec::new() }
    }

    pub(crate) fn add_completed(&mut self, operation: CompletedOperation<M>) {
        let at = self.completed.partition_point(|other| other.invoked <= operation.invoked);
        self.completed.insert(at, operation);
    }

    pub(crate) fn add_pending(&mut self, call: M::Call, pending: PendingOperation) {
        match self.pending.iter_mut().find(|group| group.call == call) {
            Some(PendingGroup { operations, .. }) => {
                let at = operations.partition_point(|other| other.invoked <= pending.invoked);
                operations.insert(at, pending);
            }
            None => self.pending.push(PendingGroup { call, operations: vec![pending] }),
        }
    }
}

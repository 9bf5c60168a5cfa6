//! The sequential specification of one key. It defines the key's state, the valid outcomes of each
//! operation, and the resulting state.

use std::fmt;

use super::model::{CompletedOperation, Model};
use super::operation::{OperationOutcome, RegisterCall, RegisterCondition};

/// A placeholder for the value of any put that no read returned.
pub(super) const UNSEEN: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Register {
    /// The key does not exist, and its next revision must be greater than `above`.
    Absent { above: u64 },
    Present {
        value: u64,
        version: u64,
        revision: RevisionBound,
        /// The earliest time at which the entry may expire.
        expiry: Option<u64>,
    },
}

/// A revision. If the response to the write was lost, only a lower bound is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum RevisionBound {
    Exact(u64),
    Above(u64),
}

impl RevisionBound {
    /// Narrows this revision to exactly `revision`, or returns `None` if that is a contradiction.
    fn narrow_to(self, revision: u64) -> Option<RevisionBound> {
        let is_possible = match self {
            RevisionBound::Exact(known) => known == revision,
            RevisionBound::Above(above) => revision > above,
        };
        is_possible.then_some(RevisionBound::Exact(revision))
    }

    /// Returns the lowest possible value of this revision.
    const fn min_revision(self) -> u64 {
        match self {
            RevisionBound::Exact(revision) => revision,
            RevisionBound::Above(above) => above.saturating_add(1),
        }
    }
}

impl Register {
    /// The initial state of a key.
    pub(super) const EMPTY: Register = Register::Absent { above: 0 };

    /// Applies a `call` that was invoked at time `invoked` and completed with `outcome`. Returns
    /// the resulting state, or `None` if that outcome is invalid in this state.
    pub(super) fn apply(
        self,
        call: RegisterCall,
        outcome: OperationOutcome,
        invoked: u64,
    ) -> Option<Register> {
        match (call, outcome) {
            (_, OperationOutcome::Unknown) => self.apply_pending(call, invoked),
            (_, OperationOutcome::NotApplied) => Some(self),
            (
                RegisterCall::Get | RegisterCall::Delete { condition: None },
                OperationOutcome::NotFound,
            ) => self.is_absent().then_some(self),
            (RegisterCall::Get, OperationOutcome::Found { value, version, revision }) => {
                self.require_entry(value, version, revision)
            }
            (
                RegisterCall::Put { value, condition, ttl },
                OperationOutcome::Stored { version, revision },
            ) => {
                let before = self.require_condition(condition)?;
                (before.next_version() == version && revision > before.min_revision()).then_some(
                    Register::Present {
                        value,
                        version,
                        revision: RevisionBound::Exact(revision),
                        expiry: ttl.map(|ttl| invoked + ttl),
                    },
                )
            }
            (RegisterCall::Delete { condition }, OperationOutcome::Deleted) => {
                self.require_condition(condition)?.deleted()
            }
            (RegisterCall::Check { condition }, OperationOutcome::CheckPassed) => {
                self.require_condition(Some(condition))
            }
            (
                RegisterCall::Put { condition: Some(condition), .. }
                | RegisterCall::Delete { condition: Some(condition) },
                OperationOutcome::PreconditionFailed { current },
            ) => self.require_failed_condition(condition, current),
            _ => None,
        }
    }

    /// Returns the state after `call` took effect without a response, or `None` if it would have no
    /// effect.
    pub(super) fn apply_pending(self, call: RegisterCall, invoked: u64) -> Option<Register> {
        match call {
            RegisterCall::Get | RegisterCall::Check { .. } => None,
            RegisterCall::Put { value, condition, ttl } => {
                let before = self.require_condition(condition)?;
                Some(Register::Present {
                    value,
                    version: before.next_version(),
                    revision: RevisionBound::Above(before.min_revision()),
                    expiry: ttl.map(|ttl| invoked + ttl),
                })
            }
            RegisterCall::Delete { condition } => self.require_condition(condition)?.deleted(),
        }
    }

    /// Returns the state after the entry has expired, or `None` if it cannot have expired by the
    /// given time.
    pub(super) fn expired(self, by: u64) -> Option<Register> {
        match self {
            Register::Present { expiry: Some(expiry), .. } if expiry <= by => self.deleted(),
            _ => None,
        }
    }

    fn require_condition(self, condition: Option<RegisterCondition>) -> Option<Register> {
        match condition {
            None => Some(self),
            Some(RegisterCondition::Absent) => self.is_absent().then_some(self),
            Some(RegisterCondition::Present) => (!self.is_absent()).then_some(self),
            Some(RegisterCondition::Revision(revision)) => self.narrow_to(revision),
        }
    }

    fn require_failed_condition(
        self,
        condition: RegisterCondition,
        current: Option<u64>,
    ) -> Option<Register> {
        let fails = match condition {
            RegisterCondition::Absent => current.is_some(),
            RegisterCondition::Present => current.is_none(),
            RegisterCondition::Revision(revision) => current != Some(revision),
        };
        match current {
            _ if !fails => None,
            None => self.is_absent().then_some(self),
            Some(current) => self.narrow_to(current),
        }
    }

    fn require_entry(self, value: u64, version: u64, revision: u64) -> Option<Register> {
        match self {
            Register::Present { value: current_value, version: current_version, .. }
                if current_value == value && current_version == version =>
            {
                self.narrow_to(revision)
            }
            _ => None,
        }
    }

    /// Returns this state with its revision narrowed to exactly `revision`.
    fn narrow_to(self, revision: u64) -> Option<Register> {
        match self {
            Register::Present { value, version, revision: known, expiry } => {
                Some(Register::Present {
                    value,
                    version,
                    revision: known.narrow_to(revision)?,
                    expiry,
                })
            }
            Register::Absent { .. } => None,
        }
    }

    fn deleted(self) -> Option<Register> {
        (!self.is_absent()).then_some(Register::Absent { above: self.min_revision() })
    }

    const fn is_absent(self) -> bool {
        matches!(self, Register::Absent { .. })
    }

    const fn next_version(self) -> u64 {
        match self {
            Register::Absent { .. } => 1,
            Register::Present { version, .. } => version + 1,
        }
    }

    const fn min_revision(self) -> u64 {
        match self {
            Register::Absent { above } => above,
            Register::Present { revision, .. } => revision.min_revision(),
        }
    }
}

impl Default for Register {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl Model for Register {
    type Call = RegisterCall;
    type Outcome = OperationOutcome;

    fn after(&self, operation: &CompletedOperation<Self>) -> Option<Self> {
        self.apply(operation.call, operation.outcome, operation.invoked)
    }

    fn after_pending(&self, call: &RegisterCall, invoked: u64) -> Option<Self> {
        self.apply_pending(*call, invoked)
    }

    fn after_expiry(&self, by: u64) -> impl IntoIterator<Item = Self> {
        self.expired(by)
    }

    fn is_read(operation: &CompletedOperation<Self>) -> bool {
        !matches!(operation.outcome, OperationOutcome::Stored { .. } | OperationOutcome::Deleted)
    }

    fn revision(outcome: &OperationOutcome) -> Option<u64> {
        match outcome {
            OperationOutcome::Stored { revision, .. } => Some(*revision),
            _ => None,
        }
    }
}

impl fmt::Display for Register {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Register::Absent { above } => {
                write!(f, "absent, and all revisions up to {above} are used")
            }
            Register::Present { value, version, revision, .. } => {
                match *value {
                    UNSEEN => f.write_str("a value that no client read")?,
                    value => write!(f, "value {value}")?,
                }
                write!(f, ", version {version}, ")?;
                match revision {
                    RevisionBound::Exact(revision) => write!(f, "revision {revision}"),
                    RevisionBound::Above(above) => write!(f, "a revision above {above}"),
                }
            }
        }
    }
}

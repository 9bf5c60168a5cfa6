//! Defines `Outcome`, the result of evaluating a batch. If a batch was not evaluated, or its
//! outcome is unknown, the store returns an error instead.

use crate::{Header, PatchError, Revision, Timestamp, Value};

/// The effect of a batch on one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The key did not exist and was created.
    Created,
    /// The key existed and was updated.
    Updated,
    /// The key existed and was deleted.
    Deleted,
    /// The key to delete did not exist, so nothing changed.
    Missing,
    /// The condition on the key was satisfied, and the key was left unchanged.
    Checked,
}

impl Kind {
    /// Encodes the kind for storage.
    #[must_use]
    pub const fn as_byte(self) -> u8 {
        match self {
            Self::Created => 1,
            Self::Updated => 2,
            Self::Deleted => 3,
            Self::Missing => 4,
            Self::Checked => 5,
        }
    }

    /// Decodes a stored kind, or returns `None` if the byte is invalid.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Created),
            2 => Some(Self::Updated),
            3 => Some(Self::Deleted),
            4 => Some(Self::Missing),
            5 => Some(Self::Checked),
            _ => None,
        }
    }
}

/// The outcome of one batch item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ItemOutcome {
    /// The effect of the item on its key.
    pub kind: Kind,
    /// The entry's header after the write, or `None` if the key does not exist afterwards or was
    /// only checked.
    pub header: Option<Header>,
}

/// The result of a batch that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The batch's revision.
    pub revision: Revision,
    /// The batch's timestamp on the store clock.
    pub stamp: Timestamp,
    /// The outcome of each item, in item order.
    pub items: Vec<ItemOutcome>,
    /// The values produced by patches, each with the index of its item. A replayed outcome contains
    /// only the results of increments.
    pub values: Vec<(usize, Value)>,
    /// Whether this is a replay of an earlier outcome, because the batch had already been applied
    /// under the same idempotency key.
    pub replayed: bool,
}

/// A precondition that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedCondition {
    /// The index of the item in the batch.
    pub index: usize,
    /// The current header of the entry, if the key exists.
    pub current: Option<Header>,
}

/// A patch that cannot be applied to the stored value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedPatch {
    /// The index of the item in the batch.
    pub index: usize,
    /// The reason why the patch cannot be applied.
    pub reason: PatchError,
}

/// The outcome of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Every item was applied.
    Applied(Applied),
    /// The batch contained only checks and deletes of missing keys, so nothing changed and no
    /// revision was used.
    Unchanged,
    /// At least one precondition failed, so nothing changed.
    ConditionFailed(Vec<FailedCondition>),
    /// At least one patch could not be applied to the stored value, so nothing changed.
    PatchFailed(Vec<FailedPatch>),
    /// The idempotency key was already used for a different request, so nothing changed.
    IdempotencyMismatch,
}

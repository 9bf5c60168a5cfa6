//! The request and the outcome of an append, which adds elements to a collection over HTTP.

use kvstore_structures::{Element, LongName};
use kvstore_types::{
    CollectionKind, Condition, Expiry, GroupRecord, IdempotencyKey, Key, RequestHash, Revision,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::staging::AppendStage;

/// A request to add elements to a collection, which is created if it does not exist.
#[derive(Debug, Clone)]
pub struct AppendElements {
    pub key: Key,
    pub kind: CollectionKind,
    /// A JSON array.
    pub elements: Box<RawValue>,
    /// Whether each element goes to the front of a list.
    pub at_front: bool,
    /// Whether the key is deleted first.
    pub replace: bool,
    /// An ID to which a stream's last ID is raised afterward.
    pub last_id: Option<String>,
    /// The consumer groups to add to a stream afterward.
    pub groups: Vec<GroupRecord>,
    pub expiry: Expiry,
    /// The idempotency key that identifies retries, and the hash of the request.
    pub idempotency: Option<(IdempotencyKey, RequestHash)>,
    pub extras: AppendExtras,
}

/// The parts of an append that only imports and `kvstore undo` use. The messages between nodes do not
/// carry them, so a follower runs an append with a name, an attachment, a stage or a condition itself.
#[derive(Debug, Clone, Default)]
pub struct AppendExtras {
    pub name: Option<LongName>,
    /// An element that was not sent as JSON. It follows the others.
    pub attached: Option<Element>,
    pub stage: Option<AppendStage>,
    /// The precondition for the key.
    pub condition: Option<Condition>,
    pub is_from_redis: bool,
}

/// The outcome of an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendOutcome {
    Appended {
        /// The number of elements after the append.
        length: u64,
        /// Whether this is a replay of an earlier request's result.
        replayed: bool,
        /// The revision of the write. Only an append with a condition has it, because any other may
        /// share its revision with a later write of the key.
        #[serde(skip)]
        revision: Option<Revision>,
    },
    /// The key does not satisfy the condition.
    ConditionFailed,
    /// The key holds something else.
    WrongType,
    /// The key exists, so the staged collection was discarded.
    KeyExists,
    /// Nothing was changed, for this reason.
    Invalid(String),
}

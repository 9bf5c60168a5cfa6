//! The form in which the consumer groups of a stream are exported and imported.

use serde::{Deserialize, Serialize};

/// One piece of the state of a stream's consumer groups. A group precedes its consumers and its
/// pending entries. Names are escaped like keys, and times are Unix timestamps in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are named as in the reply to XINFO")]
pub enum GroupRecord {
    /// The statistics from which the lag of a group is computed.
    Stream { entries_added: u64, max_deleted_entry_id: String },
    /// A consumer group.
    Group { name: String, last_delivered_id: String, entries_read: Option<u64> },
    /// A consumer.
    Consumer { group: String, name: String, seen_time: u64, active_time: Option<u64> },
    /// An entry that has been delivered but not acknowledged.
    Pending { group: String, consumer: String, id: String, delivery_time: u64, deliveries: u64 },
}

//! The state that the connections of a node share.

pub(crate) mod channels;
pub(crate) mod client;
pub(crate) mod client_activity;
mod cursor_numbers;
pub(crate) mod event_flags;
pub(crate) mod flushes;
pub(crate) mod function_cache;
pub(crate) mod keyspace;
pub(crate) mod keyspace_events;
pub(crate) mod lru_cache;
pub(crate) mod mailbox;
pub(crate) mod memory_meter;
pub(crate) mod memory_shares;
pub(crate) mod metrics;
pub(crate) mod monitors;
pub(crate) mod notifications;
pub(crate) mod other_nodes;
pub(crate) mod outage;
pub(crate) mod peer_message;
mod prefix_index;
pub(crate) mod presence;
pub(crate) mod scan_cursors;
pub(crate) mod script_cache;
pub(crate) mod state;
pub(crate) mod subscriber_counts;
pub(crate) mod subscriber_queries;
pub(crate) mod tracking;
pub(crate) mod traffic_rates;
pub(crate) mod unique_time;
pub(crate) mod unsupported;
pub(crate) mod wait_queues;
pub(crate) mod watch_counts;

/// The Redis version that the server reports. Programs choose their commands by it.
pub(crate) const REDIS_VERSION: &str = "7.4.0";
/// The same version, with one byte for each of its parts.
pub(crate) const REDIS_VERSION_NUMBER: u32 = 0x07_04_00;

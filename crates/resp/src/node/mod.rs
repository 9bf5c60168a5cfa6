//! The state that the connections of a node share.

pub(crate) mod channels;
pub(crate) mod client;
pub(crate) mod client_activity;
mod client_list;
mod cursor_numbers;
pub(crate) mod event_flags;
pub(crate) mod function_cache;
pub(crate) mod keyspace;
mod keyspace_events;
pub(crate) mod lru_cache;
pub(crate) mod mailbox;
pub(crate) mod memory_shares;
pub(crate) mod metrics;
pub(crate) mod monitors;
pub(crate) mod notifications;
pub(crate) mod outage;
pub(crate) mod peer_message;
pub(crate) mod redis_version;
pub(crate) mod scan_cursors;
pub(crate) mod script_cache;
pub(crate) mod state;
pub(crate) mod subscriber_counts;
pub(crate) mod tracking;
pub(crate) mod unique_time;
pub(crate) mod unsupported;
pub(crate) mod wait_queues;
pub(crate) mod watch_counts;

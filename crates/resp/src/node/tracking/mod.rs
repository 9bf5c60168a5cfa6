//! Client-side caching. After `CLIENT TRACKING ON`, the server remembers which keys a connection has
//! read, and sends an *invalidation* when one of them changes or expires.
//!
//! - `tracker` is the interface for connections, and `settings` and `options` have their choices.
//! - `table` decides which connections get an invalidation. `tracked_keys`, `broadcast_index`,
//!   `recent_changes` and `tracking_client` are its parts.
//! - `task` passes the changes of all nodes from the change feed to the table and to `broadcast`.
//! - `queue` and `outbox` hold invalidations until their connection sends them.
//!
//! An unnecessary invalidation only costs a cache miss. Whenever the server is in doubt, or a limit
//! is reached, it therefore invalidates the key or the client's whole cache.

mod broadcast;
mod broadcast_index;
mod feed_progress;
mod key_change;
pub(crate) mod options;
pub(crate) mod outbox;
pub(crate) mod queue;
mod recent_changes;
pub(crate) mod settings;
pub(crate) mod table;
mod task;
mod tracked_keys;
pub(crate) mod tracker;
mod tracking_client;

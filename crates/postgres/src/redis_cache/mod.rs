//! A [`Store`](kvstore_storage::Store) that caches another store in Redis. It preserves the whole
//! contract of the wrapped store, and only uses it through the
//! [`BackingStore`](kvstore_storage::BackingStore) trait.
//!
//! The Redis key `kv:<key>` contains a cached entry or records that the key is missing
//! (`payload.rs`). Redis may lose data, bring back old data, or be unavailable, and none of that
//! may be visible in a response.
//!
//! # Cache hits
//!
//! A hit is served without querying the backing store. Its validity is guaranteed by the *fence*, a
//! record in the backing store (`crates/storage/src/store/backing_store.rs`). The fence is either open or
//! closed, and nodes may use the cache only while it is open. Its *epoch* is a counter that
//! increases whenever it opens or closes. The fence also names the Redis *instance* in use. An
//! instance is one Redis process with its data. It is identified by the run ID of the process and a
//! random ID that is stored in Redis. A restart or a flush therefore creates a new instance.
//!
//! Each node *joins* the fence by registering itself in it, and then reads the fence periodically.
//! A node trusts each reading for a limited time, which it measures on its monotonic clock. Such a
//! reading is a *lease* (`lease.rs`). The node also sends *heartbeats*, which are writes to the
//! fence that show that the node is still running.
//!
//! After a cache miss, a node obtains a *fill token* from Redis and reads the key from the backing
//! store. The token permits one *fill*, which stores the result in Redis, together with the epoch
//! in which the fill started. A node serves that result only if it has an unexpired lease that
//! shows the fence open in the same epoch. The lease is checked when the reply from Redis arrives.
//!
//! # Writes and fills
//!
//! Before a write reaches the backing store, one script sets a *marker* on its keys and deletes
//! their cached entries and fill tokens (`write_guard.rs`). A marker keeps its key out of the
//! cache. It is removed once the outcome is known, even if the caller has stopped waiting. If the
//! outcome is unknown, the marker stays for longer than any transaction can last. A write that ends
//! with an unknown outcome (HTTP 504) therefore keeps its keys out of the cache, but a write whose
//! client disconnects does not, because the node still learns the outcome.
//!
//! A fill succeeds only if the token issued for its cache miss still exists and the key has no
//! marker. The scripts for misses, fills and markers all fail if the instance has changed since the
//! connection was opened.
//!
//! If a node cannot confirm that it set the marker, the write is *unprotected*. The node closes the
//! fence, which advances the epoch, and waits for all earlier leases to expire before it writes.
//! The fence cannot reopen without this node's agreement (see below). Until the node agrees, its
//! later unprotected writes therefore do not have to wait again.
//!
//! While the fence is closed, a node sets markers in the instance to which it is connected. If the
//! fence was last open with a different instance, other nodes may still be reading from that old
//! instance, where the marker has no effect. The write then also waits for the leases to expire.
//!
//! # Reopening the fence
//!
//! A node *agrees* to reopen the fence by sending the current epoch and its Redis instance with a
//! heartbeat. It does so only when all of its in-flight writes are protected by markers in that
//! instance (`fencing.rs`). The fence opens when every node has agreed to the same epoch and
//! instance (`fence_keeper.rs`).
//!
//! A write therefore cannot lose its protection unnoticed. If Redis is flushed or restarts with old
//! data, the markers are gone, but nothing is filled until every node has finished its in-flight
//! writes or set their markers again.
//!
//! A write is acknowledged before its markers are removed, which happens in the background
//! (`cache_worker.rs`). This is safe, because a remaining marker only sends reads to the backing
//! store. If Redis loses the marker and brings back old data, that data is not served, because the
//! instance has changed.
//!
//! # Database failover
//!
//! A new [incarnation](crate::database) of the database server may have an older fence record after
//! a failover, or may be a copy with different data. Cached entries and fence operations from one
//! incarnation are therefore invalid in another, and a node rejoins the fence before it writes or
//! serves a hit. A write that was protected in one incarnation is never performed in another. A
//! lease that was granted before a failover stays valid until it expires.
//!
//! # Nodes without Redis and failed nodes
//!
//! A node without Redis sets no markers. It closes the fence and never agrees to reopen it, so the
//! fence stays closed for as long as that node runs.
//!
//! A node that has exited cannot agree either. Another node removes it once its heartbeats have
//! stopped for longer than any of its writes can last. If a node's own heartbeats have been
//! failing, it may have been removed, so it checks with the backing store before it writes.
//!
//! # The Redis connection
//!
//! Each node uses one Redis connection (`connection.rs`). The first error closes it for all
//! requests, which then go to the backing store until a task has reconnected and identified the
//! instance (`reconnect.rs`). An instance whose eviction policy could remove markers is not used.
//! An instance that is out of memory still accepts markers, but rejects fills.
//!
//! # Verification and limitations
//!
//! `tools/models` contains a model of this protocol, which is checked for all interleavings within
//! its bounds. It does not model the removal of a failed node or the expiry of markers. Both depend
//! on the limit on how late a write can take effect, which the backing store and
//! `CACHE_NODE_REMOVAL_MS` enforce.
//!
//! The cache does not handle these cases:
//!
//! - A proxy replaces the Redis server while keeping client connections open.
//! - Another program writes to the database without going through kvstore.
//! - The wall clock of Redis jumps by ten minutes, which can expire the marker of a write whose
//!   outcome is unknown.

mod background_ops;
mod cache_worker;
mod client;
mod config;
mod connection;
mod coordinator;
mod examine;
mod fence_keeper;
mod fence_preconditions;
mod fence_view;
mod fencing;
mod id_generator;
mod lease;
mod limits;
mod metrics;
mod payload;
mod read_through;
mod reconnect;
mod reopen_backoff;
mod sampled_audit;
mod scripts;
mod server_info;
mod stalled_nodes;
mod store;
mod unresolved_writes;
mod write_guard;

pub use self::{
    config::{CacheConfig, CacheTimes},
    examine::RedisFacts,
};
pub(crate) use self::{examine::examine, store::CachedStore};

/// The reason for closing a connection to an instance that has lost its data.
const REPLACED: &str = "its data was flushed or replaced";

//! The cache: a [`Store`](kvstore_storage::Store) that wraps a store, over Redis. It keeps the whole contract of what it wraps, and knows no more
//! of that than the trait [`BackingStore`](kvstore_storage::BackingStore).
//!
//! Under `kv:<key>` lies an entry, or that there is none (`payload.rs`). Redis may lose it, bring an old one back, or be away; none of
//! that may be seen in an answer.
//!
//! A hit counts without a question. The *fence* vouches for it, a record of the backing store's (`backing_store.rs`): an epoch, open or
//! closed, and the *instance* of Redis that is used. An instance is a run of a Redis process with a name that is lost when the data is.
//! Every payload carries the epoch in which its fill began, and counts only if the fence was open in this epoch at most a lease ago, on
//! the node's monotonic clock, when the answer arrives (`lease.rs`).
//!
//! *A write marks, commits, unmarks* (`write_guard.rs`). Before it reaches the backing store, one script sets its mark on its keys and
//! removes what is cached and the tokens of fills. After a known outcome its mark is removed, whether somebody waits for it or not. If
//! the outcome is unknown the mark stays, longer than any transaction can last.
//!
//! *A fill* needs the token that its miss was given, and no mark. Both scripts, and the mark's, refuse where the instance is not the
//! one that the connection began with.
//!
//! *A mark that is not certain*: the write is bare. Its node closes the fence (the epoch grows), waits until no lease from before can
//! be alive, and goes on. While the fence stays closed on its account, further bare writes do not wait.
//!
//! *A mark while the fence is closed* is set where this node is connected. If that is not the instance that was used last, what others
//! may still read is not removed by it, so the write waits for leases too.
//!
//! *Opening again* (`fence_keeper.rs`). A node agrees to the opening of an epoch with an instance when none of its writes under way is
//! bare and all their marks stand in that instance (`fencing.rs`). The fence opens, with a new epoch, once every node has agreed to the
//! same. So between a write's cover and its outcome no other cover can take its place unnoticed: after a flush, or a start with old
//! data, the marks are gone, but nothing is filled in before every node has finished, or marked anew, what it had under way. The
//! removal of marks is therefore no condition of the acknowledgement, and is done in the background (`background_ops.rs`).
//!
//! *Another run of the backing store's server* may have an older record, after a failover, or be a copy with other data. So what is
//! cached under one run counts for nothing under another, and neither does what a node did at its fence: it joins anew before it
//! writes. A write that was brought under cover at one run is not made at another. What a lease vouched for before a failover it
//! vouches for until it ends.
//!
//! *A node without Redis* sets no marks. It closes the fence and never agrees, so that it stays closed for as long as this node runs.
//!
//! *A node that ended* does not agree; another removes it once its beats have stood still for longer than any of its writes can last. A
//! node whose own beats did not arrive for a while asks the backing store before it writes.
//!
//! **Redis itself** is one connection (`connection.rs`). The first error ends it for all, and requests go to the backing store until a
//! task has a new one (`reconnect.rs`), which begins with the question what it has reached. An instance with a policy that may evict
//! marks is not used. One that has no memory left takes marks all the same, and no fills.
//!
//! `tools/models` has a model of this protocol, checked through all its interleavings within its bounds. It has no removal of a
//! node that is gone and no end of a mark's time: these rest on the bound on how late a write can take effect, which the backing store
//! and `CACHE_REMOVAL_MS` keep.
//!
//! Not promised: that a Redis behind a proxy which keeps connections while it replaces the server is noticed; that writes past kvstore
//! are; that a wall clock of Redis which jumps by ten minutes keeps a mark of a write whose outcome is unknown.

mod background_ops;
mod config;
mod connection;
mod examine;
mod fence_keeper;
mod fencing;
mod id_generator;
mod lease;
mod limits;
mod metrics;
mod payload;
mod reconnect;
mod sampled_audit;
mod scripts;
mod store;
mod write_guard;

pub use self::{
    config::{CacheConfig, CacheTimes},
    examine::RedisFacts,
};
pub(crate) use self::{examine::examine, store::CachedStore};

/// Why a connection is given up whose data is no longer there.
const REPLACED: &str = "its data was flushed or replaced";

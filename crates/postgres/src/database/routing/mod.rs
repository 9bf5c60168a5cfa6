//! Sends the requests for one shard directly to the Citus worker that stores it, so that the
//! coordinator does not limit the throughput. Citus still places and moves the shards, and it commits
//! the batches that span them. Listings and restores also go through the coordinator.
//!
//! A request takes these steps:
//!
//! 1. `Router` hashes its keys as PostgreSQL does (`hash.rs`), and finds their shard in the *map*
//!    (`map.rs`).
//! 2. Each shard has a `Table`, with the same queues as a plain database. The shards of one worker
//!    share its pool (`shards.rs`).
//! 3. A write gets its revision from a block that the node has allocated on the coordinator
//!    (`revision_blocks.rs`). Its idempotency record is stored in the same shard
//!    (`writes/records.rs`).
//!
//! # The lease
//!
//! Before Citus changes a shard, a placement or a worker's address, it waits for the writes that go
//! through the coordinator. A node therefore keeps a transaction open there, with the locks that such
//! a write would hold on every shard. That is its *lease* (`lease_session.rs`). The node reads the map while it
//! has the locks, so the map names the current placements for as long as the lease lasts.
//!
//! If another session waits for the locks, the node finishes its direct writes and ends the lease
//! (`map_keeper.rs`). Until it has a new one, its requests go through the coordinator. The coordinator
//! ends the lease of a node that has stalled, so a write is acknowledged only if the lease is still
//! valid after the commit.
//!
//! No check on a worker could replace the lease, because Citus tells a worker nothing before it
//! promotes the worker's clone or replaces its address.
//!
//! # The guard
//!
//! Some statements reach a worker without a lease. These are the sweeper's, the reads while the
//! coordinator is down, and those that the network has delayed. Every statement therefore first calls
//! the function `kv_enter`. It shares the lock that a move takes on all workers, and then checks that
//! the worker still stores the shard. Otherwise the statement fails without any effect, and the router
//! repeats the request through the coordinator.
//!
//! `switch.rs` changes a store's tables for this routing, and back.

pub(super) mod examine;
mod hash;
mod lease_session;
mod map;
mod map_keeper;
mod revision_blocks;
mod routed_writes;
pub(super) mod router;
mod shards;
pub(super) mod switch;

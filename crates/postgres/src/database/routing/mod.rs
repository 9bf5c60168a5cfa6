//! Sends the requests for one shard directly to the Citus worker that stores it, so that the
//! coordinator does not limit the throughput. Citus still places and moves the shards, and it commits
//! the batches that span them. Listings and restores also go through the coordinator.
//!
//! A request takes these steps:
//!
//! 1. `Router` hashes its keys as PostgreSQL does (`hash.rs`), and finds their shard in the *map*,
//!    which it reloads from the coordinator every second (`map.rs`).
//! 2. Each shard has a `Table`, with the same queues as a plain database. The shards of one worker
//!    share its pool (`shards.rs`).
//! 3. A write gets its revision from a block that the node has allocated on the coordinator
//!    (`revision_blocks.rs`). Its idempotency record is stored in the same shard
//!    (`writes/records.rs`).
//!
//! # The guard
//!
//! A map can be stale, so every statement first calls the function `kv_enter` on its worker. That
//! function shares the lock that Citus takes on all workers to move a shard, and then checks that the
//! worker still stores the shard. The lock lasts until the statement's transaction ends. A move
//! therefore waits for the statements that have passed the guard, and later ones fail without any
//! effect. The router repeats those through the coordinator.
//!
//! Checking the placement alone would not be enough, because the old worker commits a move later than
//! the coordinator does. For the same reason, a node keeps its old map until a move has ended
//! everywhere.
//!
//! `switch.rs` changes a store's tables for this routing, and back.

pub(super) mod examine;
mod hash;
mod map;
mod revision_blocks;
pub(super) mod router;
mod shards;
pub(super) mod switch;

//! The store for PostgreSQL and compatible databases. Nodes keep no state, so any number of them
//! can share one database. Labels such as C13 refer to the clauses of the storage contract
//! (`crates/storage/src/contract.rs`).
//!
//! The store also works if Citus shards the table, although it then has no change feed (`feed/`).
//! Citus imposes two restrictions on the SQL. A SELECT must not lock rows in several shards, and
//! the expressions in an upsert may depend only on column values, parameters and
//! `statement_timestamp()`.
//!
//! # Where to begin
//!
//! `store.rs` passes each operation to the part that implements it. A folder uses only the folders
//! in the rows below its own.
//!
//! | Folder | Contents |
//! |---|---|
//! | `routing` | Sending requests directly to the workers of Citus |
//! | `reads`, `writes`, `feed`, `diagnostics` | The operations |
//! | `expiry` | Hiding expired entries, and reclaiming their rows |
//! | `pool` | The open connections, and what they have learned about the database |
//! | `schema` | Migrations and other changes of the tables |
//! | `connect` | Opening a connection |
//! | `errors` | The meaning of a database error for the caller |
//! | `statements` | The prepared statements, whose text is in `sql/` |
//!
//! Reads and writes share the store clock (`store_clock.rs`) and the revision sequence
//! (`revisions.rs`).
//!
//! # Tombstones
//!
//! A delete leaves a *tombstone*, which is a row without a value. It is kept for longer than any
//! transaction can last (`TOMBSTONE_SECONDS`). The tombstone preserves the revision, so a key's
//! revisions keep increasing when it is deleted and recreated (C13). It also gives a missing key a
//! revision, so a write that depends on the key being missing can be validated like any other write
//! (C2).
//!
//! # Server incarnations
//!
//! An *incarnation* is one run of the database server, from startup to shutdown. It is identified by
//! its start time, which any role may query. Unlike the system identifier, the start time differs
//! on a promoted standby and on a copy of the database files.
//!
//! # Sharding
//!
//! The table is *distributed* if Citus has sharded it across several servers, which Citus calls
//! *workers* (`schema/distribute.rs`). A write is then still one transaction, but multi-key reads
//! do not share a snapshot. The read of one key may see a batch that the read of another key does
//! not see yet, although each entry is complete. A write that is applied has the same guarantees as
//! without sharding, because the revisions that it depends on are checked when it is written. A
//! write that changes nothing is not checked in this way, so its result is only as consistent as a
//! multi-key read. `StoreCapabilities` reports this weaker guarantee.

mod background;
mod config;
mod connect;
mod diagnostics;
mod errors;
mod expiry;
mod feed;
mod fence;
mod lease;
mod limits;
mod node_presence;
mod pool;
mod reads;
mod revisions;
mod routing;
mod rows;
mod schema;
mod statements;
mod store;
mod store_clock;
mod table;
mod writes;

pub use self::{
    config::{DatabaseParts, MigrationPolicy, PostgresConfig, Routing},
    diagnostics::{
        citus_workers::{CitusWorker, WorkerFacts},
        examine::DatabaseFacts,
        other_roles::OtherRoles,
    },
    pool::pooling_mode::{PoolingError, PoolingMode},
    routing::examine::WorkerRoute,
    schema::{distribute::DistributeOutcome, web_access::WebAccess},
    statements::row_security::HIDDEN_ROWS_ADVICE,
};
pub(crate) use self::{
    diagnostics::examine::examine,
    routing::{examine::examine_routing, switch::switch_routing},
    schema::{distribute::distribute, feed_switch::switch_feed, migrate, web_access::close_tables},
    store::PostgresStore,
    store_clock::TimeSource,
};

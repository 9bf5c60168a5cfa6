//! Tests lists, sets, sorted sets, streams and large hashes. These tests cover behavior that the
//! differential tests against Redis cannot check: blocked clients, several nodes, garbage
//! collection, limits and recovery.

mod access;
mod backlogs;
mod blocking;
mod collector;
mod expired_fields;
mod groups;
mod hash_encoding;
mod idle_collector;
mod limits;
mod model;
pub(crate) mod nodes;
mod pipelines;
mod read_ahead;
mod reads;
mod reads_without_writes;
mod recovery;
mod replies;
mod rollback;
mod round_trips;
mod scans;

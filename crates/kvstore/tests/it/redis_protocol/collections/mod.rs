//! Tests lists, sets, sorted sets, streams and large hashes. These tests cover behavior that the
//! differential tests against Redis cannot check: blocked clients, several nodes, garbage
//! collection, limits and recovery.

mod access;
mod backlogs;
mod blocking;
mod collector;
pub(crate) mod fixtures;
mod full_disk;
mod groups;
mod hash_encoding;
mod limits;
mod model;
pub(super) mod nodes;
mod on_call;
mod pipelines;
mod read_ahead;
mod reads;
mod recovery;
mod replies;
mod rollback;
mod round_trips;
mod scans;
pub(super) mod undo;

//! Tests what a comparison with Redis cannot show about lists, sets, sorted sets, streams and large
//! hashes: waiting clients, several nodes, garbage collection, limits and recovery.

mod access;
mod blocking;
mod collector;
mod fixtures;
mod limits;
mod nodes;
mod read_ahead;
mod recovery;
mod replies;
mod rollback;

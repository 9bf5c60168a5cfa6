//! Integration tests for the embedded store, built as one binary. They include the conformance
//! suite, corruption tests, and randomized comparisons with the reference model.

mod backends;
mod btree_storage;
mod change_feed;
mod check;
mod cold_reads;
mod corruption;
mod fixtures;
mod linked_rocksdb;
mod log_files;
mod property;
mod restarts;
mod write_buffers;

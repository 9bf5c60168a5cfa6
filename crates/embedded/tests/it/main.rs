//! The tests of the embedded store and the cluster, in one binary: the conformance suite, damage, and random histories beside the specification.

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
mod write_buffers;

//! The tests of the embedded store and the cluster, in one binary: the conformance suite, damage, and random histories beside the specification.

mod backends;
mod btree_tables;
mod change_feed;
mod check;
mod cluster;
mod cluster_changes;
mod cluster_copies;
mod cluster_lead;
mod cluster_links;
mod cluster_log;
mod cluster_members;
mod cluster_reverted;
mod cluster_rig;
mod cold_reads;
mod damage;
mod fixtures;
mod linked_rocksdb;
mod log_files;
mod property;
mod valve;
mod write_buffers;

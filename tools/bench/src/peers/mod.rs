//! The baselines that kvstore is compared with: Redis, etcd, bare RocksDB and a static HTTP route. Each runs in a process of its own.

pub(crate) mod bare_rocksdb;
pub(crate) mod bare_rocksdb_process;
pub(crate) mod bare_route;
pub(crate) mod etcd;
pub(crate) mod redis;
mod rocksdb_route;

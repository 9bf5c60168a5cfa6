//! Servers for tests: PostgreSQL, PgBouncer, Redis, nginx and Prometheus from Debian's packages, each in a temporary folder and on free ports of loopback;
//! an S3 server from PyPI; a link between a client and a server that can be broken; and the processes of `kvstore serve` that are measured and killed.
//!
//! A server ends with the value that started it, and those of Debian's packages with its process too where that one is killed: nothing is
//! left running, and no folder is left behind but a new cluster's files and moto in the user's cache. Of kvstore it knows the command line only.

mod cache;
mod certificates;
mod launch;
mod nginx;
mod object_storage;
mod pgbouncer;
mod postgres;
mod process;
mod prometheus;
mod proxy;
mod redis;
mod supervisor;
mod wait;

pub use certificates::{ServerCertificate, TestCa};
pub use launch::Launch;
pub use nginx::Nginx;
pub use object_storage::{MockResponse, Moto, ProxyAction, Request, StorageProxy};
pub use pgbouncer::{PgBouncer, PoolMode};
pub use postgres::{Postgres, PostgresOptions, SyncMode};
pub use process::{Process, reap};
pub use prometheus::Prometheus;
pub use proxy::{Direction, Flow, Proxy};
pub use redis::Redis;
pub use supervisor::Signal;
pub use wait::{free_port, free_ports, pause, wait_until};

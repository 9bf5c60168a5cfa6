//! Starts the servers that tests need. PostgreSQL, PgBouncer, Redis, nginx and Prometheus come from
//! Debian packages, and each runs in a temporary directory on free loopback ports. The S3 server is
//! moto, which comes from PyPI. The crate also provides a TCP proxy that injects network faults,
//! runs single nodes, clusters and PostgreSQL nodes of kvstore as a [`Deployment`], and audits their
//! stores.
//!
//! A server stops when the value that started it is dropped. The Debian servers also stop if the
//! test process is killed. No process or directory is left behind, except for a PostgreSQL cluster
//! template in the user's cache directory. The crate uses kvstore only through its command line
//! and its HTTP API.

mod audit;
mod cache;
mod certificates;
mod chromedriver;
mod citus;
mod deployment;
mod faults;
mod http;
mod launch;
mod nginx;
mod node;
mod object_storage;
mod packages;
mod pgbouncer;
mod ports;
mod postgres;
mod process;
mod programs;
mod prometheus;
mod proxy;
mod redis;
mod supervisor;
mod usage;
mod wait;

pub use audit::{ImportOutcome, audit_store};
pub use certificates::{ServerCertificate, TestCa};
pub use chromedriver::Chromedriver;
pub use citus::CitusCluster;
pub use deployment::{Deployment, Leader};
pub use faults::Faults;
pub use http::{http_request, http_status};
pub use launch::{LaunchConfig, start_server};
pub use nginx::Nginx;
pub use node::{Node, PROBE_TIMEOUT, Server};
pub use object_storage::{MockResponse, Moto, ProxyAction, StorageProxy, StorageRequest};
pub use packages::installed_packages;
pub use pgbouncer::{PgBouncer, PoolMode};
pub use ports::{free_port, free_ports};
pub use postgres::{FAKE_CITUS_CATALOG, PostgresOptions, PostgresServer, SyncMode};
pub use process::ChildProcess;
pub use programs::{find_program, program};
pub use prometheus::Prometheus;
pub use proxy::{Proxy, TrafficDirection, TrafficFlow};
pub use redis::RedisServer;
pub use supervisor::Signal;
pub use usage::{memory_kib, peak_memory_kib};
pub use wait::{WAIT_TIMEOUT, eventually, pause, retry_blocking, until, wait_until};

//! The parts of the benchmark, which `--only` selects.

mod archive;
mod capped;
mod clients;
mod cluster;
mod collections;
mod commands;
mod feed;
mod http;
mod large;
mod neighbors;
mod postgres;
mod queues;
mod traffic;

use anyhow::Result;
use clap::ValueEnum;

use crate::bench::Bench;

/// The parts that need no large data set.
pub(crate) const DEFAULT: &str =
    "traffic,commands,http,clients,latency,neighbors,cluster,postgres,feed,queues";

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum BenchPart {
    /// Application traffic over the Redis protocol, with fast and with slow syncs
    Traffic,
    /// Single Redis commands
    Commands,
    /// The throughput of the REST API
    Http,
    /// The Python and JavaScript clients, compared with HTTP libraries and Redis clients
    Clients,
    /// Latency at fixed rates, memory use and restarts
    Latency,
    /// The latency of small requests while a bulk job runs
    Neighbors,
    /// Three nodes, compared with etcd
    Cluster,
    /// A PostgreSQL node with and without its cache
    Postgres,
    /// The cost and the delay of the change feed
    Feed,
    /// Job queues in each deployment
    Queues,
    /// Large lists, sorted sets and consumer groups
    Collections,
    /// A bulk load, and data larger than the cache
    Large,
    /// Data larger than memory, which needs permission to create a cgroup
    Capped,
    /// The cost of archiving, and the time of a restore
    Archive,
}

impl BenchPart {
    pub(crate) fn measure(self, bench: &Bench) -> Result<()> {
        match self {
            Self::Traffic => traffic::measure(bench),
            Self::Commands => commands::measure(bench),
            Self::Http => http::throughput(bench),
            Self::Clients => clients::measure(bench),
            Self::Latency => http::latency(bench),
            Self::Neighbors => neighbors::measure(bench),
            Self::Cluster => cluster::measure(bench),
            Self::Postgres => postgres::measure(bench),
            Self::Feed => feed::measure(bench),
            Self::Queues => queues::measure(bench),
            Self::Collections => collections::measure(bench),
            Self::Large => large::measure(bench),
            Self::Capped => capped::measure(bench),
            Self::Archive => archive::measure(bench),
        }
    }
}

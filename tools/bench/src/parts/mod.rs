//! The parts of the benchmark, which `--only` selects.

mod archive;
mod citus;
mod clients;
mod cluster;
mod feed;
mod http;
mod large;
mod long_run;
mod million;
mod neighbors;
mod postgres;
mod queues;
mod restart;
mod traffic;

use anyhow::Result;
use clap::ValueEnum;

use crate::bench::Bench;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum BenchPart {
    /// A million keys, and collections with a million members, over the Redis protocol
    Million,
    /// A million keys through the REST API
    Http,
    /// The Python and JavaScript clients, compared with HTTP libraries and Redis clients
    Clients,
    /// The latency of small requests while a bulk job runs
    Neighbors,
    /// Application traffic over the Redis protocol, with fast and with slow syncs
    Traffic,
    /// Job queues in each deployment
    Queues,
    /// Ten million keys, from their load until compaction has ended, compared with Kvrocks
    Long,
    /// Data larger than memory, which needs permission to create a cgroup
    Large,
    /// Three nodes, compared with etcd
    Cluster,
    /// A PostgreSQL node, and the effect of its cache and its change feed
    Postgres,
    /// The CPU time of each server of a Citus cluster, which you must have installed
    Citus,
    /// The delay of the change feed
    Feed,
    /// The cost of archiving, and the time of a restore
    Archive,
    /// The memory use of an idle server, and the time of a restart
    Restart,
}

impl BenchPart {
    pub(crate) fn measure(self, bench: &Bench) -> Result<()> {
        match self {
            Self::Million => million::measure(bench),
            Self::Http => http::measure(bench),
            Self::Clients => clients::measure(bench),
            Self::Neighbors => neighbors::measure(bench),
            Self::Traffic => traffic::measure(bench),
            Self::Queues => queues::measure(bench),
            Self::Long => long_run::measure(bench),
            Self::Large => large::measure(bench),
            Self::Cluster => cluster::measure(bench),
            Self::Postgres => postgres::measure(bench),
            Self::Citus => citus::measure(bench),
            Self::Feed => feed::measure(bench),
            Self::Archive => archive::measure(bench),
            Self::Restart => restart::measure(bench),
        }
    }
}

//! Defines the headline figures that the benchmarks derive from their measurements.

use serde::Serialize;

/// The description of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Figure {
    pub(crate) name: &'static str,
    pub(crate) what: &'static str,
    pub(crate) unit: &'static str,
}

const fn figure(name: &'static str, what: &'static str, unit: &'static str) -> Figure {
    Figure { name, what, unit }
}

const fn ratio(name: &'static str, what: &'static str) -> Figure {
    figure(name, what, "x")
}

pub(crate) const HOT_GET_BARE: Figure =
    ratio("hot-get-bare", "GET of a hot key, 64 connections, vs. the bare route");
pub(crate) const HOT_GET_REDIS: Figure =
    ratio("hot-get-redis", "GET of a hot key, 64 connections, vs. Redis GET");
pub(crate) const PUT_64: Figure =
    ratio("put-64", "durable PUT, 64 connections, vs. Redis SET with appendfsync always");
pub(crate) const PUT_1: Figure =
    ratio("put-1", "durable PUT, 1 connection, vs. Redis SET with appendfsync always");
pub(crate) const BATCH: Figure =
    ratio("batch", "durable batches of 1,000, 64 connections, items/s vs. Redis MSET");
pub(crate) const PAGES: Figure =
    ratio("pages", "pages of 100, 64 connections, pages/s vs. the bare route's requests/s");
pub(crate) const COMPACTION: Figure = ratio(
    "compaction",
    "p99 vs. p50 of PUT at half the peak rate (open loop) while at least 1 GiB is compacted",
);
pub(crate) const REOPEN: Figure =
    figure("reopen", "recovery after kill -9 following 64 MiB of writes", "s");
pub(crate) const WATCH_LATENCY: Figure = figure(
    "listener",
    "p99 latency from sending a PUT until a watcher receives it, at 1,000 writes per second",
    "ms",
);
pub(crate) const MANY_WATCHERS: Figure =
    ratio("listeners", "durable PUT, 64 connections, with 1,000 prefix watchers vs. none");
pub(crate) const IDLE: Figure = figure("idle", "idle memory after startup", "MB");

pub(crate) const CLUSTER_PUT: Figure = ratio(
    "cluster-put",
    "durable PUT on the leader of three nodes, 64 connections, vs. a three-member etcd cluster",
);
pub(crate) const CLUSTER_GET: Figure = ratio(
    "cluster-get",
    "linearizable GET on a follower, 64 connections, vs. a three-member etcd cluster",
);

pub(crate) const IMPORT: Figure =
    ratio("import", "NDJSON import vs. a plain loader that sends the same batches");
pub(crate) const EXPORT: Figure =
    ratio("export", "export, entries/s vs. the bare route's requests/s with 64 connections");
pub(crate) const EXPORT_CLIENT: Figure =
    figure("export-client", "resident memory of the client during an export", "MB");
pub(crate) const EXPORT_SERVER: Figure =
    figure("export-server", "resident memory of the server during an export", "MB");
pub(crate) const BACKUP: Figure =
    figure("backup", "durable PUT throughput lost to continuous backups, 64 connections", "%");
pub(crate) const STARTUP: Figure =
    figure("start", "time from starting the binary to its first response", "s");

pub(crate) const POSTGRES_GET: Figure = ratio(
    "postgres-get",
    "uncached GET on PostgreSQL, 64 connections, vs. pgbench's prepared SELECT",
);
pub(crate) const POSTGRES_CACHED_GET: Figure =
    ratio("postgres-cached-get", "cached GET (fenced), 64 connections, vs. Redis GET");
pub(crate) const POSTGRES_PUT: Figure =
    ratio("postgres-put", "PUT on PostgreSQL, 64 connections, vs. pgbench's prepared upsert");
pub(crate) const POSTGRES_BATCH: Figure = ratio(
    "postgres-batch",
    "batches of 1,000 on PostgreSQL, 64 connections, items/s vs. pgbench's upserts/s",
);
pub(crate) const POSTGRES_HOT_PUT: Figure = ratio(
    "postgres-hot-put",
    "PUT to one hot key, 64 connections, vs. pgbench's upsert of one row",
);

pub(crate) const ARCHIVE_GET: Figure =
    ratio("archive-get", "GET, 64 connections, with vs. without an archive");
pub(crate) const ARCHIVE_PUT: Figure =
    ratio("archive-put", "durable PUT, 64 connections, with vs. without an archive");
pub(crate) const RESTORE_S3: Figure = ratio(
    "restore-s3",
    "restore from S3 on loopback vs. copying the files and replaying the same log at startup",
);
pub(crate) const RESTORE_DIRECTORY: Figure = ratio(
    "restore-directory",
    "restore from a directory vs. copying the files and replaying the same log at startup",
);

pub(crate) const LARGE_READS_DISK: Figure =
    ratio("large-reads-disk", "random reads on a disk with limited IOPS vs. that limit");
pub(crate) const LARGE_OOM: Figure = figure("large-oom", "oom_kill events in the cgroup", "");
pub(crate) const LARGE_MEMORY: Figure =
    ratio("large-memory", "peak anonymous memory vs. --memory-mb");
pub(crate) const LARGE_GROWTH: Figure = ratio(
    "large-growth",
    "growth of anonymous memory from the first to the last round of a workload vs. --memory-mb",
);
pub(crate) const LARGE_PUT: Figure =
    ratio("large-put", "random durable PUT on a data set larger than memory vs. on 100,000 keys");
pub(crate) const LARGE_HOT_PUT: Figure = ratio(
    "large-hot-put",
    "p99 of PUT to hot keys during random PUTs, on a data set larger than memory vs. on 100,000 \
     keys",
);

//! Defines the performance targets. Each has a minimum requirement (`floor`) that the measured
//! value must meet and an optional, more ambitious goal (`reach_for`). If lower values are better,
//! both are upper bounds.

use serde::Serialize;

/// Whether higher or lower values are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TargetDirection {
    AtLeast,
    AtMost,
}

/// A performance target.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct PerformanceTarget {
    pub(crate) name: &'static str,
    pub(crate) what: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) bound: TargetDirection,
    pub(crate) floor: f64,
    pub(crate) reach_for: Option<f64>,
}

/// The result of comparing a measured value with its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TargetVerdict {
    /// The goal was reached.
    Reached,
    /// The minimum was met, but the goal was not reached.
    Met,
    NotMet,
    NotRun,
}

impl TargetVerdict {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Reached => "met, goal reached",
            Self::Met => "met",
            Self::NotMet => "NOT MET",
            Self::NotRun => "NOT RUN",
        }
    }
}

const fn ratio(
    name: &'static str,
    what: &'static str,
    floor: f64,
    reach_for: Option<f64>,
) -> PerformanceTarget {
    PerformanceTarget { name, what, unit: "x", bound: TargetDirection::AtLeast, floor, reach_for }
}

const fn at_most(
    name: &'static str,
    what: &'static str,
    unit: &'static str,
    floor: f64,
    reach_for: Option<f64>,
) -> PerformanceTarget {
    PerformanceTarget { name, what, unit, bound: TargetDirection::AtMost, floor, reach_for }
}

pub(crate) const HOT_GET_BARE: PerformanceTarget =
    ratio("hot-get-bare", "GET of a hot key, 64 connections, vs. the bare route", 0.75, Some(0.95));
pub(crate) const HOT_GET_REDIS: PerformanceTarget =
    ratio("hot-get-redis", "GET of a hot key, 64 connections, vs. Redis GET", 0.7, Some(0.8));
pub(crate) const PUT_64: PerformanceTarget = ratio(
    "put-64",
    "durable PUT, 64 connections, vs. Redis SET with appendfsync always",
    0.7,
    Some(0.85),
);
pub(crate) const PUT_1: PerformanceTarget = ratio(
    "put-1",
    "durable PUT, 1 connection, vs. Redis SET with appendfsync always",
    0.7,
    Some(0.85),
);
pub(crate) const BATCH: PerformanceTarget = ratio(
    "batch",
    "durable batches of 1,000, 64 connections, items/s vs. Redis MSET",
    0.7,
    Some(1.0),
);
pub(crate) const PAGES: PerformanceTarget = ratio(
    "pages",
    "pages of 100, 64 connections, pages/s vs. the bare route's requests/s",
    0.065,
    Some(0.12),
);
pub(crate) const COMPACTION: PerformanceTarget = at_most(
    "compaction",
    "p99 vs. p50 of PUT at half the peak rate (open loop) while at least 1 GiB is compacted",
    "x",
    10.0,
    Some(4.0),
);
pub(crate) const REOPEN: PerformanceTarget =
    at_most("reopen", "recovery after kill -9 with 64 MiB of log to replay", "s", 1.0, Some(0.3));
pub(crate) const WATCH_LATENCY: PerformanceTarget = at_most(
    "listener",
    "p99 latency from sending a PUT until a watcher receives it, at 1,000 writes per second",
    "ms",
    20.0,
    Some(3.0),
);
pub(crate) const MANY_WATCHERS: PerformanceTarget = ratio(
    "listeners",
    "durable PUT, 64 connections, with 1,000 prefix watchers vs. none",
    0.7,
    Some(0.9),
);
pub(crate) const IDLE: PerformanceTarget =
    at_most("idle", "idle memory after startup", "MB", 60.0, Some(30.0));

pub(crate) const CLUSTER_PUT: PerformanceTarget = ratio(
    "cluster-put",
    "durable PUT on the leader of three nodes, 64 connections, vs. a three-member etcd cluster",
    2.0,
    Some(5.0),
);
pub(crate) const CLUSTER_GET: PerformanceTarget = ratio(
    "cluster-get",
    "linearizable GET on a follower, 64 connections, vs. a three-member etcd cluster",
    2.0,
    Some(5.0),
);

pub(crate) const IMPORT: PerformanceTarget =
    ratio("import", "NDJSON import vs. a plain loader that sends the same batches", 0.8, None);
/// The minimum ratio corresponds to exporting 500,000 entries per second on a machine where the
/// HTTP baseline (the bare route) serves 123,000 requests per second. The target is a ratio so that
/// it applies to machines of any speed.
pub(crate) const EXPORT: PerformanceTarget = ratio(
    "export",
    "export, entries/s vs. the bare route's requests/s with 64 connections",
    4.06,
    None,
);
pub(crate) const EXPORT_CLIENT: PerformanceTarget =
    at_most("export-client", "resident memory of the client during an export", "MB", 100.0, None);
pub(crate) const EXPORT_SERVER: PerformanceTarget =
    at_most("export-server", "resident memory of the server during an export", "MB", 100.0, None);
pub(crate) const BACKUP: PerformanceTarget = at_most(
    "backup",
    "durable PUT throughput lost to continuous backups, 64 connections",
    "%",
    20.0,
    None,
);
pub(crate) const STARTUP: PerformanceTarget =
    at_most("start", "time from starting the binary to its first response", "s", 1.0, None);

pub(crate) const POSTGRES_GET: PerformanceTarget = ratio(
    "postgres-get",
    "uncached GET on PostgreSQL, 64 connections, vs. pgbench's prepared SELECT",
    0.5,
    Some(0.8),
);
pub(crate) const POSTGRES_CACHED_GET: PerformanceTarget = ratio(
    "postgres-cached-get",
    "cached GET (fenced), 64 connections, vs. redis-benchmark GET",
    0.25,
    Some(0.4),
);
pub(crate) const POSTGRES_PUT: PerformanceTarget = ratio(
    "postgres-put",
    "PUT on PostgreSQL, 64 connections, vs. pgbench's prepared upsert",
    0.8,
    Some(1.5),
);
pub(crate) const POSTGRES_BATCH: PerformanceTarget = ratio(
    "postgres-batch",
    "batches of 1,000 on PostgreSQL, 64 connections, items/s vs. pgbench's upserts/s",
    2.0,
    Some(5.0),
);
pub(crate) const POSTGRES_HOT_PUT: PerformanceTarget = ratio(
    "postgres-hot-put",
    "PUT to one hot key, 64 connections, vs. pgbench's upsert of one row",
    2.0,
    Some(5.0),
);

pub(crate) const ARCHIVE_GET: PerformanceTarget =
    ratio("archive-get", "GET, 64 connections, with vs. without an archive", 0.95, Some(1.0));
pub(crate) const ARCHIVE_PUT: PerformanceTarget = ratio(
    "archive-put",
    "durable PUT, 64 connections, with vs. without an archive",
    0.95,
    Some(1.0),
);
pub(crate) const RESTORE_S3: PerformanceTarget = at_most(
    "restore-s3",
    "restore from S3 on loopback vs. copying the files and replaying the same log at startup",
    "x",
    1.5,
    None,
);
pub(crate) const RESTORE_DIRECTORY: PerformanceTarget = at_most(
    "restore-directory",
    "restore from a directory vs. copying the files and replaying the same log at startup",
    "x",
    1.5,
    None,
);

pub(crate) const LARGE_READS_DISK: PerformanceTarget = ratio(
    "large-reads-disk",
    "random reads on a disk with limited IOPS vs. that limit",
    0.8,
    Some(1.0),
);
pub(crate) const LARGE_OOM: PerformanceTarget =
    at_most("large-oom", "oom_kill events in the cgroup", "", 0.0, None);
pub(crate) const LARGE_MEMORY: PerformanceTarget =
    at_most("large-memory", "peak anonymous memory vs. --memory-mb", "x", 1.2, None);
pub(crate) const LARGE_GROWTH: PerformanceTarget = at_most(
    "large-growth",
    "growth of anonymous memory from the first to the last round of a workload vs. --memory-mb",
    "x",
    0.05,
    None,
);
pub(crate) const LARGE_PUT: PerformanceTarget = ratio(
    "large-put",
    "random durable PUT on a data set larger than memory vs. on 100,000 keys",
    0.25,
    Some(0.5),
);
pub(crate) const LARGE_HOT_PUT: PerformanceTarget = at_most(
    "large-hot-put",
    "p99 of PUT to hot keys during random PUTs, on a data set larger than memory vs. on 100,000 \
     keys",
    "x",
    3.0,
    Some(1.5),
);

impl PerformanceTarget {
    /// Compares a value with the minimum and the goal. NaN meets neither.
    pub(crate) fn evaluate(&self, figure: f64) -> TargetVerdict {
        let passes = |bound: f64| match self.bound {
            TargetDirection::AtLeast => figure >= bound,
            TargetDirection::AtMost => figure <= bound,
        };
        match (passes(self.floor), self.reach_for) {
            (false, _) => TargetVerdict::NotMet,
            (true, Some(bound)) if passes(bound) => TargetVerdict::Reached,
            (true, _) => TargetVerdict::Met,
        }
    }

    /// Formats a bound for the table.
    pub(crate) fn format_bound(&self, bound: f64) -> String {
        let operator = match self.bound {
            TargetDirection::AtLeast => ">=",
            TargetDirection::AtMost => "<=",
        };
        format!("{operator} {bound} {}", self.unit).trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_compared_with_minimum_and_goal() {
        assert_eq!(PUT_64.evaluate(0.69), TargetVerdict::NotMet);
        assert_eq!(PUT_64.evaluate(0.7), TargetVerdict::Met);
        assert_eq!(PUT_64.evaluate(0.84), TargetVerdict::Met);
        assert_eq!(PUT_64.evaluate(0.85), TargetVerdict::Reached);
    }

    #[test]
    fn upper_bound_is_met_by_lower_values() {
        assert_eq!(REOPEN.evaluate(1.1), TargetVerdict::NotMet);
        assert_eq!(REOPEN.evaluate(1.0), TargetVerdict::Met);
        assert_eq!(REOPEN.evaluate(0.3), TargetVerdict::Reached);
        assert_eq!(LARGE_OOM.evaluate(0.0), TargetVerdict::Met);
        assert_eq!(LARGE_OOM.evaluate(1.0), TargetVerdict::NotMet);
    }

    #[test]
    fn nan_and_infinity_miss_the_target() {
        for target in [PUT_64, REOPEN] {
            assert_eq!(target.evaluate(f64::NAN), TargetVerdict::NotMet, "{}", target.name);
        }
        assert_eq!(REOPEN.evaluate(f64::INFINITY), TargetVerdict::NotMet);
    }

    #[test]
    fn bounds_are_shown_with_their_direction() {
        assert_eq!(PUT_64.format_bound(0.85), ">= 0.85 x");
        assert_eq!(LARGE_OOM.format_bound(0.0), "<= 0");
    }
}

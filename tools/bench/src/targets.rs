//! Defines the performance targets. Each has a minimum requirement (`floor`) that the measured
//! value must meet and an optional, more ambitious goal (`reach_for`). If lower values are better,
//! both are upper bounds.

use serde::Serialize;

/// Whether higher or lower values are better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Bound {
    AtLeast,
    AtMost,
}

/// A performance target.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Target {
    pub(crate) name: &'static str,
    pub(crate) what: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) bound: Bound,
    pub(crate) floor: f64,
    pub(crate) reach_for: Option<f64>,
}

/// The result of comparing a measured value with its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    /// The goal was reached.
    Reached,
    /// The minimum was met, but the goal was not reached.
    Met,
    NotMet,
    NotRun,
}

impl Verdict {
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
) -> Target {
    Target { name, what, unit: "x", bound: Bound::AtLeast, floor, reach_for }
}

const fn at_most(
    name: &'static str,
    what: &'static str,
    unit: &'static str,
    floor: f64,
    reach_for: Option<f64>,
) -> Target {
    Target { name, what, unit, bound: Bound::AtMost, floor, reach_for }
}

pub(crate) const HOT_GET_BARE: Target =
    ratio("hot-get-bare", "GET of a hot key, 64 connections, vs. the bare route", 0.75, Some(0.95));
pub(crate) const HOT_GET_REDIS: Target =
    ratio("hot-get-redis", "GET of a hot key, 64 connections, vs. Redis GET", 0.7, Some(0.8));
pub(crate) const PUT_64: Target = ratio(
    "put-64",
    "durable PUT, 64 connections, vs. Redis SET with appendfsync always",
    0.7,
    Some(0.85),
);
pub(crate) const PUT_1: Target = ratio(
    "put-1",
    "durable PUT, 1 connection, vs. Redis SET with appendfsync always",
    0.7,
    Some(0.85),
);
pub(crate) const BATCH: Target = ratio(
    "batch",
    "durable batches of 1,000, 64 connections, items/s vs. Redis MSET",
    0.7,
    Some(1.0),
);
pub(crate) const PAGES: Target = ratio(
    "pages",
    "pages of 100, 64 connections, pages/s vs. the bare route's requests/s",
    0.065,
    Some(0.12),
);
pub(crate) const COMPACTION: Target = at_most(
    "compaction",
    "p99 vs. p50 of PUT at half the peak rate (open loop) while at least 1 GiB is compacted",
    "x",
    10.0,
    Some(4.0),
);
pub(crate) const REOPEN: Target =
    at_most("reopen", "recovery after kill -9 with 64 MiB of log to replay", "s", 1.0, Some(0.3));
pub(crate) const WATCH_LATENCY: Target = at_most(
    "listener",
    "p99 latency from sending a PUT until a watcher receives it, at 1,000 writes per second",
    "ms",
    20.0,
    Some(3.0),
);
pub(crate) const MANY_WATCHERS: Target = ratio(
    "listeners",
    "durable PUT, 64 connections, with 1,000 prefix watchers vs. none",
    0.7,
    Some(0.9),
);
pub(crate) const IDLE: Target =
    at_most("idle", "idle memory after startup", "MB", 60.0, Some(30.0));

pub(crate) const CLUSTER_PUT: Target = ratio(
    "cluster-put",
    "durable PUT on the leader of three nodes, 64 connections, vs. a three-member etcd cluster",
    2.0,
    Some(5.0),
);
pub(crate) const CLUSTER_GET: Target = ratio(
    "cluster-get",
    "linearizable GET on a follower, 64 connections, vs. a three-member etcd cluster",
    2.0,
    Some(5.0),
);

pub(crate) const IMPORT: Target =
    ratio("import", "NDJSON import vs. a plain loader that sends the same batches", 0.8, None);
/// This corresponds to 500,000 entries per second on a machine where the bare route serves 123,000
/// requests per second. The target is a ratio so that it applies to machines of any speed.
pub(crate) const EXPORT: Target = ratio(
    "export",
    "export, entries/s vs. the bare route's requests/s with 64 connections",
    4.06,
    None,
);
pub(crate) const EXPORT_CLIENT: Target =
    at_most("export-client", "resident memory of the client during an export", "MB", 100.0, None);
pub(crate) const EXPORT_SERVER: Target =
    at_most("export-server", "resident memory of the server during an export", "MB", 100.0, None);
pub(crate) const BACKUP: Target = at_most(
    "backup",
    "durable PUT throughput lost to continuous backups, 64 connections",
    "%",
    20.0,
    None,
);
pub(crate) const STARTUP: Target =
    at_most("start", "time from starting the binary to its first response", "s", 1.0, None);

pub(crate) const POSTGRES_GET: Target = ratio(
    "postgres-get",
    "uncached GET on PostgreSQL, 64 connections, vs. pgbench's prepared SELECT",
    0.5,
    Some(0.8),
);
pub(crate) const POSTGRES_CACHED_GET: Target = ratio(
    "postgres-cached-get",
    "cached GET (fenced), 64 connections, vs. redis-benchmark GET",
    0.25,
    Some(0.4),
);
pub(crate) const POSTGRES_PUT: Target = ratio(
    "postgres-put",
    "PUT on PostgreSQL, 64 connections, vs. pgbench's prepared upsert",
    0.8,
    Some(1.5),
);
pub(crate) const POSTGRES_BATCH: Target = ratio(
    "postgres-batch",
    "batches of 1,000 on PostgreSQL, 64 connections, items/s vs. pgbench's upserts/s",
    2.0,
    Some(5.0),
);
pub(crate) const POSTGRES_HOT_PUT: Target = ratio(
    "postgres-hot-put",
    "PUT to one hot key, 64 connections, vs. pgbench's upsert of one row",
    2.0,
    Some(5.0),
);

pub(crate) const ARCHIVE_GET: Target =
    ratio("archive-get", "GET, 64 connections, with vs. without an archive", 0.95, Some(1.0));
pub(crate) const ARCHIVE_PUT: Target = ratio(
    "archive-put",
    "durable PUT, 64 connections, with vs. without an archive",
    0.95,
    Some(1.0),
);
pub(crate) const RESTORE_S3: Target = at_most(
    "restore-s3",
    "restore from S3 on loopback vs. copying the files and replaying the same log at startup",
    "x",
    1.5,
    None,
);
pub(crate) const RESTORE_DIRECTORY: Target = at_most(
    "restore-directory",
    "restore from a directory vs. copying the files and replaying the same log at startup",
    "x",
    1.5,
    None,
);

pub(crate) const LARGE_READS_DISK: Target = ratio(
    "large-reads-disk",
    "random reads on a disk with limited IOPS vs. that limit",
    0.8,
    Some(1.0),
);
pub(crate) const LARGE_OOM: Target =
    at_most("large-oom", "oom_kill events in the cgroup", "", 0.0, None);
pub(crate) const LARGE_MEMORY: Target =
    at_most("large-memory", "peak anonymous memory vs. --memory-mb", "x", 1.2, None);
pub(crate) const LARGE_GROWTH: Target = at_most(
    "large-growth",
    "growth of anonymous memory from the first to the last round of a workload vs. --memory-mb",
    "x",
    0.05,
    None,
);
pub(crate) const LARGE_PUT: Target = ratio(
    "large-put",
    "random durable PUT on a data set larger than memory vs. on 100,000 keys",
    0.25,
    Some(0.5),
);
pub(crate) const LARGE_HOT_PUT: Target = at_most(
    "large-hot-put",
    "p99 of PUT to hot keys during random PUTs, on a data set larger than memory vs. on 100,000 \
     keys",
    "x",
    3.0,
    Some(1.5),
);

impl Target {
    /// Compares a value with the minimum and the goal. NaN meets neither.
    pub(crate) fn evaluate(&self, figure: f64) -> Verdict {
        let passes = |bound: f64| match self.bound {
            Bound::AtLeast => figure >= bound,
            Bound::AtMost => figure <= bound,
        };
        match (passes(self.floor), self.reach_for) {
            (false, _) => Verdict::NotMet,
            (true, Some(bound)) if passes(bound) => Verdict::Reached,
            (true, _) => Verdict::Met,
        }
    }

    /// Formats a bound for the table.
    pub(crate) fn format_bound(&self, bound: f64) -> String {
        let operator = match self.bound {
            Bound::AtLeast => ">=",
            Bound::AtMost => "<=",
        };
        format!("{operator} {bound} {}", self.unit).trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_compared_with_minimum_and_goal() {
        assert_eq!(PUT_64.evaluate(0.69), Verdict::NotMet);
        assert_eq!(PUT_64.evaluate(0.7), Verdict::Met);
        assert_eq!(PUT_64.evaluate(0.84), Verdict::Met);
        assert_eq!(PUT_64.evaluate(0.85), Verdict::Reached);
    }

    #[test]
    fn upper_bound_is_met_by_lower_values() {
        assert_eq!(REOPEN.evaluate(1.1), Verdict::NotMet);
        assert_eq!(REOPEN.evaluate(1.0), Verdict::Met);
        assert_eq!(REOPEN.evaluate(0.3), Verdict::Reached);
        assert_eq!(LARGE_OOM.evaluate(0.0), Verdict::Met);
        assert_eq!(LARGE_OOM.evaluate(1.0), Verdict::NotMet);
    }

    #[test]
    fn nan_and_infinity_miss_the_target() {
        for target in [PUT_64, REOPEN] {
            assert_eq!(target.evaluate(f64::NAN), Verdict::NotMet, "{}", target.name);
        }
        assert_eq!(REOPEN.evaluate(f64::INFINITY), Verdict::NotMet);
    }

    #[test]
    fn bounds_are_shown_with_their_direction() {
        assert_eq!(PUT_64.format_bound(0.85), ">= 0.85 x");
        assert_eq!(LARGE_OOM.format_bound(0.0), "<= 0");
    }
}

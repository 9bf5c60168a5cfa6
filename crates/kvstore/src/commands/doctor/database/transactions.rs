//! Checks that commits are durable and that no old snapshot slows the database down. These checks
//! apply to the main server and to each Citus worker.

use crate::commands::doctor::diagnosis::Diagnosis;

const COMMITS: &str = "commits";
const SNAPSHOTS: &str = "snapshots";
/// A snapshot of this age, in seconds or in transactions, slows down busy keys noticeably.
const SNAPSHOT_SECONDS_MAX: i64 = 60;
const SNAPSHOT_TRANSACTIONS_MAX: i64 = 1_000;

pub(super) fn diagnose_commits(
    fsync: &str,
    full_page_writes: &str,
    synchronous_commit: &str,
) -> Diagnosis {
    if fsync == "off" {
        let advice = "set fsync = on, or a power loss can lose writes and corrupt the database";
        return Diagnosis::warning(
            COMMITS,
            "PostgreSQL does not sync commits to disk (fsync is off)",
            advice,
        );
    }

    if full_page_writes == "off" {
        let advice = "set full_page_writes = on, unless the file system prevents torn pages";
        return Diagnosis::warning(
            COMMITS,
            "a crash can leave torn pages (full_page_writes is off)",
            advice,
        );
    }

    match synchronous_commit {
        "off" => {
            let advice = "set synchronous_commit = on, so that other programs that write here are \
                safe too";
            Diagnosis::warning(
                COMMITS,
                "synchronous_commit is off; kvstore turns it on for its own writes",
                advice,
            )
        }
        mode => {
            Diagnosis::ok(COMMITS, format!("commits are durable (synchronous_commit is {mode})"))
        }
    }
}

pub(super) fn diagnose_snapshots(transactions: i64, seconds: i64) -> Diagnosis {
    let detail = format!(
        "the oldest open snapshot is {transactions} transactions and at least {seconds} s old"
    );
    if transactions < SNAPSHOT_TRANSACTIONS_MAX && seconds < SNAPSHOT_SECONDS_MAX {
        return Diagnosis::ok(SNAPSHOTS, detail);
    }

    let advice = "queues get slower until it ends; look for long transactions in pg_stat_activity, \
        and for standbys with hot_standby_feedback";
    Diagnosis::warning(SNAPSHOTS, detail, advice)
}

//! Checks that the database for `--storage postgres` is reachable and usable, and that its commits
//! are durable.

use std::time::Duration;

use kvstore_postgres::{
    CitusWorker, DatabaseFacts, HIDDEN_ROWS_ADVICE, REQUIRED_SCHEMA, WorkerFacts,
};
use kvstore_storage::{Clock, SystemClock};

use super::diagnosis::{Diagnosis, DiagnosisLevel};
use crate::{
    serve::database,
    settings::{MigrateSetting, ServerSettings},
};

const DATABASE: &str = "database";
const TABLES: &str = "tables";
const PERMISSIONS: &str = "rights";
const COMMITS: &str = "commits";
const POOL: &str = "pool";
const CLOCK: &str = "db clock";
const SNAPSHOTS: &str = "snapshots";
const WORKER: &str = "worker";
/// A snapshot of this age, in seconds or in transactions, slows down busy keys noticeably.
const SNAPSHOT_SECONDS_MAX: i64 = 60;
const SNAPSHOT_TRANSACTIONS_MAX: i64 = 1_000;
/// The schema version of a database without the tables.
const NO_SCHEMA: i32 = 0;
/// The schema version that added the functions of the change feed.
const FIRST_SCHEMA_WITH_FUNCTIONS: i32 = 4;
/// The oldest PostgreSQL version that still receives upstream fixes.
const SERVER_VERSION_MIN: i64 = 140_000;
/// A query to a database in the same data center is faster than this.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(10);
/// A larger clock skew makes it hard to correlate timestamps with logs.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

pub(super) async fn diagnose(settings: &ServerSettings) -> Vec<Diagnosis> {
    match database::examine(settings).await {
        Ok((address, facts)) => evaluate(&address, &facts, settings),
        Err(error) => {
            let advice = "check that PostgreSQL is running as the primary, and test the host, \
                port, role, password, database and sslmode with `psql`";
            vec![Diagnosis::problem(DATABASE, format!("{error:#}"), advice)]
        }
    }
}

fn evaluate(address: &str, facts: &DatabaseFacts, settings: &ServerSettings) -> Vec<Diagnosis> {
    let skew = (SystemClock::default().now().as_micros() - facts.now_micros).unsigned_abs();
    // Allow for the time that has passed since the database clock was read.
    let skew = Duration::from_micros(skew).saturating_sub(facts.age);

    let mut diagnoses = vec![
        server(address, facts),
        tables(facts, settings.migrate),
        permissions(facts),
        commits(&facts.fsync, &facts.full_page_writes, &facts.synchronous_commit),
        pool(facts, settings.database_connections),
        clock(skew),
        snapshots(facts.snapshot_transactions, facts.snapshot_seconds),
    ];

    match &facts.workers {
        Ok(workers) => diagnoses.extend(workers.iter().flat_map(|found| worker(found, facts))),
        Err(error) => {
            let detail = format!("cannot examine the Citus workers: {error}");
            diagnoses.push(Diagnosis::problem(WORKER, detail, "check that every worker responds"));
        }
    }
    diagnoses
}

/// Returns one diagnosis for each fault of a Citus worker, or a single "ok" if it has no faults.
fn worker(worker: &CitusWorker, coordinator: &DatabaseFacts) -> Vec<Diagnosis> {
    let advice = "repair the worker or promote its standby, because requests for its keys fail";
    let problem = worker.problem().map(|detail| Diagnosis::problem(WORKER, detail, advice));
    let mut faults = Vec::from_iter(problem);
    let Ok(facts) = &worker.facts else { return faults };

    let checks = worker_checks(facts, coordinator);
    for check in checks.into_iter().filter(|check| check.level != DiagnosisLevel::Ok) {
        let detail = format!("on {}, {}", worker.address, check.detail);
        faults.push(Diagnosis { check: WORKER, detail, ..check });
    }

    if faults.is_empty() {
        let detail = format!("the worker {} responds, and its commits are durable", worker.address);
        return vec![Diagnosis::ok(WORKER, detail)];
    }
    faults
}

fn worker_checks(facts: &WorkerFacts, coordinator: &DatabaseFacts) -> Vec<Diagnosis> {
    let mut checks = vec![
        commits(&facts.fsync, &facts.full_page_writes, &facts.synchronous_commit),
        snapshots(facts.snapshot_transactions, facts.snapshot_seconds),
    ];

    // `commits` already reports the value `off`, so that value gets no second warning.
    let differs = facts.synchronous_commit != coordinator.synchronous_commit;
    if differs && facts.synchronous_commit != "off" {
        let detail =
            "synchronous_commit differs from the coordinator's setting, which kvstore uses";
        checks.push(Diagnosis::warning(WORKER, detail, "use the same setting on all servers"));
    }

    if facts.clock_skew > CLOCK_SKEW_MAX {
        let detail =
            format!("the clock differs from the coordinator's by {:.1?}", facts.clock_skew);
        let advice = "synchronize both clocks, or keys expire early or late";
        checks.push(Diagnosis::warning(WORKER, detail, advice));
    }
    checks
}

fn server(address: &str, facts: &DatabaseFacts) -> Diagnosis {
    let detail = format!(
        "PostgreSQL {} at {address} accepts the role {} and responds in {:.1?}",
        facts.server_version, facts.role, facts.round_trip
    );

    if !["UTF8", "SQL_ASCII"].contains(&&*facts.server_encoding) {
        let detail = format!(
            "{detail}; its encoding is {}, which cannot represent all keys",
            facts.server_encoding
        );
        Diagnosis::problem(DATABASE, detail, "create a database with ENCODING 'UTF8'")
    } else if facts.is_read_only {
        let detail =
            format!("{detail}; it is read-only (default_transaction_read_only), so writes get 503");
        Diagnosis::warning(
            DATABASE,
            detail,
            "free space if the database's disk is full, or turn the setting off",
        )
    } else if facts.server_version_number < SERVER_VERSION_MIN {
        Diagnosis::warning(DATABASE, detail, "upgrade to PostgreSQL 14 or later for security fixes")
    } else if facts.round_trip > ROUND_TRIP_MAX {
        Diagnosis::warning(
            DATABASE,
            detail,
            "move the nodes closer to the database, because each request waits for it",
        )
    } else {
        Diagnosis::ok(DATABASE, detail)
    }
}

/// Checks the database's schema version. A node runs on every version from `REQUIRED_SCHEMA` up to
/// `schema_supported`, which is the newest version that this program knows. An older schema must be
/// migrated first.
fn tables(facts: &DatabaseFacts, migrate: MigrateSetting) -> Diagnosis {
    let found = match &facts.schema {
        Ok(found) => *found,
        Err(error) => {
            let detail = format!("cannot read the schema version: {error}");
            return Diagnosis::problem(TABLES, detail, "grant the role privileges on the tables");
        }
    };
    if found >= FIRST_SCHEMA_WITH_FUNCTIONS && !facts.has_functions {
        return Diagnosis::problem(
            TABLES,
            "the schema's functions are missing, which happens after `pg_dump -t`",
            "run `kvstore migrate`, which creates them again",
        );
    }

    let supported = facts.schema_supported;
    if found == supported {
        return Diagnosis::ok(TABLES, format!("schema {found} is up to date"));
    }
    if found > supported {
        let detail = format!("found schema {found}, but this version supports up to {supported}");
        return Diagnosis::problem(TABLES, detail, "use a newer kvstore");
    }
    if found >= REQUIRED_SCHEMA {
        let detail = format!(
            "schema {found} has no field TTLs; to enable them, upgrade every node and run \
             `kvstore migrate --enable-field-ttls`"
        );
        return Diagnosis::ok(TABLES, detail);
    }

    let detail = if found == NO_SCHEMA {
        "the tables do not exist yet".to_owned()
    } else {
        format!("found schema {found}, but this version needs {REQUIRED_SCHEMA}")
    };
    pending_migration(detail, facts, migrate)
}

/// Checks whether the server can migrate a missing or outdated schema, which `detail` describes.
fn pending_migration(detail: String, facts: &DatabaseFacts, migrate: MigrateSetting) -> Diagnosis {
    match migrate {
        MigrateSetting::Check => Diagnosis::problem(
            TABLES,
            detail,
            "run `kvstore migrate`, because --migrate check disables migration at startup",
        ),
        MigrateSetting::Run if facts.may_create => {
            Diagnosis::ok(TABLES, format!("{detail}; the server migrates at startup"))
        }
        MigrateSetting::Run => Diagnosis::problem(
            TABLES,
            format!("{detail}, and the role cannot create tables"),
            "let a role that may create tables run `kvstore migrate`, or grant CREATE on the \
             schema",
        ),
    }
}

fn permissions(facts: &DatabaseFacts) -> Diagnosis {
    let role = &facts.role;
    if !facts.hidden_by.is_empty() {
        let causes = facts.hidden_by.join(", ");
        let detail = format!("stored data is hidden from the role {role} because of {causes}");
        return Diagnosis::problem(PERMISSIONS, detail, HIDDEN_ROWS_ADVICE);
    }

    if !facts.missing_privileges.is_empty() {
        let detail = format!("the role {role} lacks {}", facts.missing_privileges.join(", "));
        let advice = format!(
            "GRANT these privileges, or make the role the owner of the tables: {}",
            facts.grant_statements()
        );
        return Diagnosis::problem(PERMISSIONS, detail, advice);
    }

    if !facts.public_readers.is_empty() {
        return Diagnosis::warning(
            PERMISSIONS,
            format!("every stored value can be read by {}", facts.public_readers.join(", ")),
            "revoke their privileges on kvstore's tables, or use a schema that only kvstore's role \
             may use",
        );
    }

    Diagnosis::ok(PERMISSIONS, format!("the role {role} has the required privileges"))
}

fn commits(fsync: &str, full_page_writes: &str, synchronous_commit: &str) -> Diagnosis {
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

fn pool(facts: &DatabaseFacts, connections: usize) -> Diagnosis {
    let wanted = i64::try_from(connections).unwrap_or(i64::MAX);
    let server_limit = facts.connections_max - facts.connections_reserved;

    // The role can have its own limit, which only matters if it is below the server's limit.
    if let Some(limit) = facts.role_connections_max.filter(|limit| *limit < server_limit) {
        let role = &facts.role;
        let used = facts.role_connections_used;
        let detail = format!(
            "this node opens up to {wanted} of the {limit} connections that the role {role} may \
             have, of which {used} are used"
        );
        let raise = format!("raise the limit of the role (ALTER ROLE {role} CONNECTION LIMIT ...)");
        return evaluate_pool(wanted, limit, limit - used, detail, &raise);
    }

    let detail = format!(
        "this node opens up to {wanted} of {} connections, of which {} are used and {} reserved \
         for superusers",
        facts.connections_max, facts.connections_used, facts.connections_reserved
    );
    let free = server_limit - facts.connections_used;
    evaluate_pool(wanted, server_limit, free, detail, "raise max_connections")
}

/// Compares this node's pool size, `wanted`, with the database's connection `limit` and the `free`
/// part of that limit. Exceeding `free` is only a warning, because this node may already be running
/// and hold some of the used connections.
fn evaluate_pool(
    wanted: i64,
    limit: i64,
    free: i64,
    detail: String,
    how_to_raise: &str,
) -> Diagnosis {
    if wanted > limit {
        Diagnosis::problem(POOL, detail, format!("lower --database-connections, or {how_to_raise}"))
    } else if wanted > free {
        let advice = format!(
            "lower --database-connections, or {how_to_raise}, unless this node holds those \
             connections; each node has a separate pool"
        );
        Diagnosis::warning(POOL, detail, advice)
    } else {
        Diagnosis::ok(POOL, detail)
    }
}

fn snapshots(transactions: i64, seconds: i64) -> Diagnosis {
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

fn clock(skew: Duration) -> Diagnosis {
    if skew > CLOCK_SKEW_MAX {
        let detail = format!(
            "the database's clock differs from this machine's by {:.1} s",
            skew.as_secs_f64()
        );
        let advice = "synchronize both clocks; timestamps and TTLs use the database's clock, \
            whereas logs use this machine's";
        return Diagnosis::warning(CLOCK, detail, advice);
    }
    Diagnosis::ok(CLOCK, "the database's clock matches this machine's")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A function that introduces a problem, the index of the check that should report it, and the
    /// expected level.
    type Case = (fn(&mut DatabaseFacts), usize, DiagnosisLevel);

    fn healthy_facts() -> DatabaseFacts {
        DatabaseFacts {
            server_version: "15.18".into(),
            server_version_number: 150_018,
            role: "kv".into(),
            round_trip: Duration::from_millis(1),
            now_micros: SystemClock::default().now().as_micros(),
            age: Duration::ZERO,
            connections_max: 100,
            connections_reserved: 3,
            connections_used: 5,
            role_connections_max: None,
            role_connections_used: 5,
            server_encoding: "UTF8".into(),
            is_read_only: false,
            synchronous_commit: "on".into(),
            fsync: "on".into(),
            full_page_writes: "on".into(),
            may_create: false,
            missing_privileges: Vec::new(),
            hidden_by: Vec::new(),
            public_readers: Vec::new(),
            schema: Ok(2),
            schema_supported: 2,
            has_functions: true,
            snapshot_transactions: 0,
            snapshot_seconds: 0,
            workers: Ok(Vec::new()),
        }
    }

    fn levels(facts: &DatabaseFacts) -> Vec<DiagnosisLevel> {
        evaluate("h:5432/d", facts, &ServerSettings::default())
            .iter()
            .map(|diagnosis| diagnosis.level)
            .collect()
    }

    #[test]
    fn each_problem_is_reported_by_the_matching_check() {
        let cases: [Case; 16] = [
            (|_| {}, 0, DiagnosisLevel::Ok),
            (|facts| facts.server_version_number = 130_010, 0, DiagnosisLevel::Warning),
            (|facts| facts.round_trip = Duration::from_millis(50), 0, DiagnosisLevel::Warning),
            (|facts| facts.schema = Ok(3), 1, DiagnosisLevel::Problem),
            (|facts| facts.schema = Ok(0), 1, DiagnosisLevel::Problem),
            (|facts| facts.schema = Err("no right".into()), 1, DiagnosisLevel::Problem),
            (
                |facts| facts.missing_privileges = vec!["INSERT on kv".into()],
                2,
                DiagnosisLevel::Problem,
            ),
            (|facts| facts.fsync = "off".into(), 3, DiagnosisLevel::Warning),
            (|facts| facts.synchronous_commit = "off".into(), 3, DiagnosisLevel::Warning),
            (|facts| facts.connections_used = 90, 4, DiagnosisLevel::Warning),
            (|facts| facts.connections_max = 15, 4, DiagnosisLevel::Problem),
            (|facts| facts.role_connections_max = Some(15), 4, DiagnosisLevel::Problem),
            (|facts| facts.role_connections_max = Some(20), 4, DiagnosisLevel::Warning),
            (|facts| facts.server_encoding = "LATIN1".into(), 0, DiagnosisLevel::Problem),
            (|facts| facts.is_read_only = true, 0, DiagnosisLevel::Warning),
            (|facts| facts.now_micros -= 5_000_000, 5, DiagnosisLevel::Warning),
        ];
        for (number, (introduce_problem, check, level)) in cases.into_iter().enumerate() {
            let mut facts = healthy_facts();
            introduce_problem(&mut facts);
            let expected: Vec<_> =
                (0..7).map(|at| if at == check { level } else { DiagnosisLevel::Ok }).collect();
            assert_eq!(levels(&facts), expected, "case {number}");
        }
        let empty = DatabaseFacts { schema: Ok(0), may_create: true, ..healthy_facts() };
        assert_eq!(tables(&empty, MigrateSetting::Run).level, DiagnosisLevel::Ok);
        assert_eq!(tables(&empty, MigrateSetting::Check).level, DiagnosisLevel::Problem);
    }
}

//! Checks that the database for `--storage postgres` is reachable and usable, and that its commits
//! are durable.

mod citus;
mod clock;
mod pool;
mod roles;
mod schema;
mod transactions;

use std::time::Duration;

use kvstore_postgres::{DatabaseFacts, HIDDEN_ROWS_ADVICE};

use self::{
    citus::{diagnose_routing, diagnose_workers},
    clock::diagnose_clock,
    pool::diagnose_pool,
    roles::diagnose_roles,
    schema::diagnose_tables,
    transactions::{diagnose_commits, diagnose_snapshots},
};
use super::diagnosis::Diagnosis;
use crate::{serve::database, settings::ServerSettings};

const DATABASE: &str = "database";
const PERMISSIONS: &str = "rights";
/// The oldest PostgreSQL version that still receives upstream fixes.
const SERVER_VERSION_MIN: i64 = 140_000;
/// A query to a database in the same data center is faster than this.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(10);

pub(super) async fn diagnose(settings: &ServerSettings) -> Vec<Diagnosis> {
    match database::examine(settings).await {
        Ok((address, facts)) => {
            let mut diagnoses = evaluate(&address, &facts, settings);
            let has_tables = facts.schema.as_ref().is_ok_and(|version| *version > 0);
            if has_tables {
                diagnoses.extend(diagnose_routing(database::examine_routing(settings).await));
            }
            diagnoses
        }
        Err(error) => {
            let advice = "check that PostgreSQL is running as the primary, and test the host, \
                port, role, password, database and sslmode with `psql`";
            vec![Diagnosis::problem(DATABASE, format!("{error:#}"), advice)]
        }
    }
}

fn evaluate(address: &str, facts: &DatabaseFacts, settings: &ServerSettings) -> Vec<Diagnosis> {
    let mut diagnoses = vec![
        diagnose_server(address, facts),
        diagnose_tables(facts, settings.database.migrate()),
        diagnose_permissions(facts),
        diagnose_commits(&facts.fsync, &facts.full_page_writes, &facts.synchronous_commit),
        diagnose_pool(facts, settings.database.connections_max()),
        diagnose_clock(facts),
        diagnose_snapshots(facts.snapshot_transactions, facts.snapshot_seconds),
    ];
    diagnoses.extend(diagnose_roles(&facts.other_roles));
    diagnoses.extend(diagnose_workers(facts));
    diagnoses
}

fn diagnose_server(address: &str, facts: &DatabaseFacts) -> Diagnosis {
    let detail = format!(
        "PostgreSQL {} at {address} accepts the role {} and responds in {:.1?}",
        facts.server_version, facts.role, facts.round_trip
    );

    if !["UTF8", "SQL_ASCII"].contains(&facts.server_encoding.as_str()) {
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

fn diagnose_permissions(facts: &DatabaseFacts) -> Diagnosis {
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

    if let Some(access) = &facts.web_access {
        return Diagnosis::warning(PERMISSIONS, access.problem(), access.advice());
    }

    Diagnosis::ok(PERMISSIONS, format!("the role {role} has the required privileges"))
}

#[cfg(test)]
mod tests {
    use kvstore_storage::{Clock, SystemClock};

    use super::*;
    use crate::{commands::doctor::DiagnosisLevel, settings::MigrateSetting};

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
            web_access: None,
            other_roles: kvstore_postgres::OtherRoles::default(),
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
        assert_eq!(diagnose_tables(&empty, MigrateSetting::Run).level, DiagnosisLevel::Ok);
        assert_eq!(diagnose_tables(&empty, MigrateSetting::Check).level, DiagnosisLevel::Problem);
    }
}

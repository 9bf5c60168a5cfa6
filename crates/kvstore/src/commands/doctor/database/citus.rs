//! Checks the workers of a database that is distributed with Citus.

use kvstore_postgres::{CitusWorker, DatabaseFacts, WorkerFacts, WorkerRoute};

use super::{
    clock::CLOCK_SKEW_MAX,
    transactions::{diagnose_commits, diagnose_snapshots},
};
use crate::commands::doctor::diagnosis::{Diagnosis, DiagnosisLevel};

const WORKER: &str = "worker";
const ROUTING: &str = "routing";

/// Returns nothing for a store that sends all requests through its coordinator, as the settings say.
pub(super) fn diagnose_routing(routes: anyhow::Result<Vec<WorkerRoute>>) -> Vec<Diagnosis> {
    match routes {
        Ok(routes) => routes.into_iter().map(diagnose_route).collect(),
        Err(error) => {
            let advice = "change --database-routing, or switch the store with `kvstore migrate`";
            vec![Diagnosis::problem(ROUTING, format!("{error:#}"), advice)]
        }
    }
}

fn diagnose_route(route: WorkerRoute) -> Diagnosis {
    match route.problem {
        None => {
            Diagnosis::ok(ROUTING, format!("this machine reaches the worker {}", route.address))
        }
        Some(detail) => {
            let advice = "let this machine connect to the address that Citus has for the worker, \
                with the role, password and TLS settings of the coordinator";
            Diagnosis::problem(ROUTING, detail, advice)
        }
    }
}

pub(super) fn diagnose_workers(coordinator: &DatabaseFacts) -> Vec<Diagnosis> {
    match &coordinator.workers {
        Ok(workers) => {
            workers.iter().flat_map(|worker| diagnose_worker(worker, coordinator)).collect()
        }
        Err(error) => {
            let detail = format!("cannot examine the Citus workers: {error}");
            vec![Diagnosis::problem(WORKER, detail, "check that every worker responds")]
        }
    }
}

/// Returns one diagnosis for each fault of a worker, or a single "ok" if it has no faults.
fn diagnose_worker(worker: &CitusWorker, coordinator: &DatabaseFacts) -> Vec<Diagnosis> {
    let mut faults = Vec::new();
    if let Some(detail) = worker.problem() {
        let advice = "repair the worker or promote its standby, because requests for its keys fail";
        faults.push(Diagnosis::problem(WORKER, detail, advice));
    }

    let Ok(facts) = &worker.facts else { return faults };
    for diagnosis in worker_checks(facts, coordinator) {
        if diagnosis.level != DiagnosisLevel::Ok {
            let detail = format!("on {}, {}", worker.address, diagnosis.detail);
            faults.push(Diagnosis { check: WORKER, detail, ..diagnosis });
        }
    }

    if faults.is_empty() {
        let detail = format!("the worker {} responds, and its commits are durable", worker.address);
        return vec![Diagnosis::ok(WORKER, detail)];
    }
    faults
}

fn worker_checks(facts: &WorkerFacts, coordinator: &DatabaseFacts) -> Vec<Diagnosis> {
    let mut checks = vec![
        diagnose_commits(&facts.fsync, &facts.full_page_writes, &facts.synchronous_commit),
        diagnose_snapshots(facts.snapshot_transactions, facts.snapshot_seconds),
    ];

    // `diagnose_commits` already reports the value `off`, so that value gets no second warning.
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

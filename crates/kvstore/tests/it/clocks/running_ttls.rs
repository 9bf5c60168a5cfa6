//! Tests that TTLs on PostgreSQL keep running out during and after an error of the database's clock.
//! The error lasts far longer than a test waits, so a store clock that stalls fails these tests.

use std::thread;

use jiff::Timestamp;

use super::{
    AHEAD, BEHIND, SLACK,
    deployment::{DeploymentKind::Postgres, ShiftedDeployment},
};
use crate::support::running::eventually;

/// Sets a TTL in each way, on keys whose names start with `name`.
fn set_ttls(deployment: &ShiftedDeployment, name: &str) {
    deployment.query(&format!(
        "SET {name}-lock 1 PX 1500; SET {name}-key 1; PEXPIRE {name}-key 1500; \
         HSET {name}-hash field 1; HPEXPIRE {name}-hash 1500 FIELDS 1 field; SET reused 1 PX 1500"
    ));
}

fn await_expiry(deployment: &ShiftedDeployment, name: &str) {
    let query = format!("EXISTS {name}-lock {name}-key reused; HEXISTS {name}-hash field");
    eventually(&query, || deployment.query(&query) == ":0; :0");
}

fn started() -> ShiftedDeployment {
    let mut deployment = ShiftedDeployment::new(Postgres);
    deployment.start();
    deployment
}

#[test]
fn ttls_from_before_during_and_after_an_error_run_out() {
    let run = |error: i64, restarts: bool| {
        let mut deployment = started();
        set_ttls(&deployment, "before");
        deployment.faults.shift_clock(error);
        if error < 0 {
            await_expiry(&deployment, "before");
        }

        // No entry is seen to expire under a clock that is ahead, and the error is brief.
        set_ttls(&deployment, "during");
        if restarts {
            let expected = Timestamp::now().as_second() + error.max(0) - SLACK;
            eventually("the time is saved", || deployment.saved_time() / 1_000_000 > expected);
            deployment.kill();
        }
        deployment.faults.shift_clock(0);
        if restarts {
            deployment.start();
        }
        await_expiry(&deployment, "during");

        set_ttls(&deployment, "after");
        await_expiry(&deployment, "after");
    };

    thread::scope(|scope| {
        for (error, restarts) in [(AHEAD, false), (AHEAD, true), (BEHIND, false), (BEHIND, true)] {
            let thread = thread::Builder::new().name(format!("{error} s, restart: {restarts}"));
            thread.spawn_scoped(scope, move || run(error, restarts)).expect("a thread");
        }
    });
}

/// Nodes of version 0.2.0 see the store clock advance only through the saved time.
#[test]
fn saved_time_advances_without_requests_while_the_clock_is_behind() {
    let deployment = started();
    deployment.faults.shift_clock(BEHIND);

    let later = Timestamp::now().as_microsecond() + 1_000_000;
    eventually("the saved time advances", || deployment.saved_time() > later);
    assert!(deployment.saved_time() < Timestamp::now().as_microsecond(), "the clock runs too fast");
}

//! Tests the table in `docs/reference/clocks.md`. The system clock is two hours ahead or behind, and
//! the error starts and ends in each phase of a server's life, on each deployment.

mod deployment;
mod expired_fields;
mod hidden_keys;
mod probation;
mod running_ttls;

use std::{path::Path, thread};

use jiff::Timestamp;
use kvstore_testkit::ImportOutcome;

use self::{
    Phase::{BeforeFirstStart, Running, Stopped},
    deployment::{
        DeploymentKind::{self, Cluster, Postgres, SingleNode},
        ShiftedDeployment,
    },
};
use crate::support::{
    resp_client::{LISTEN, RespClient, assert_starts_with},
    running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

const AHEAD: i64 = 7_200;
const BEHIND: i64 = -AHEAD;
/// Clocks that differ by less than this many seconds count as equal, even on a busy machine.
const SLACK: i64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    BeforeFirstStart,
    Running,
    Stopped,
}

#[derive(Debug, Clone, Copy)]
struct ClockCase {
    kind: DeploymentKind,
    error: i64,
    starts: Phase,
    ends: Phase,
}

impl ClockCase {
    /// Returns the error of the store clock while the system clock is wrong, and after its correction.
    const fn expected_errors(self) -> (i64, i64) {
        match (self.error, self.starts, self.kind) {
            (AHEAD, Running | Stopped, SingleNode) => (AHEAD, 0),
            (AHEAD, ..) => (AHEAD, AHEAD),
            (_, BeforeFirstStart, _) => (BEHIND, 0),
            _ => (0, 0),
        }
    }

    fn run(self) {
        let mut deployment = ShiftedDeployment::new(self.kind);
        let (during, after) = self.expected_errors();
        if self.starts != BeforeFirstStart {
            deployment.start();
            deployment.query("SET session 1 EX 3600; SET logged-out 1 EX 3600");
            expire_lock(&deployment, "old-lock");
        }

        change_clock(&mut deployment, self.starts, self.error);
        self.check_clock(&deployment, during, self.error);
        expire_lock(&deployment, "new-lock");
        deployment.query("DEL logged-out");
        let mistake_during = make_mistake(&deployment, during > self.error);

        change_clock(&mut deployment, self.ends, 0);
        self.check_clock(&deployment, after, 0);
        expire_lock(&deployment, "late-lock");
        deployment.query("SET new-session 1 EX 3600");
        let mistake_after = make_mistake(&deployment, after > 0);
        let keeps_session = u8::from(self.starts != BeforeFirstStart && after == 0);
        let expected = format!(":0; :{keeps_session}; :1");
        let keys = "EXISTS old-lock new-lock logged-out; EXISTS session; EXISTS new-session";
        assert_eq!(deployment.query(keys), expected);

        change_clock(&mut deployment, Stopped, 0);
        self.check_clock(&deployment, after, 0);
        assert_eq!(deployment.query(keys), expected, "after a restart");

        deployment.kill();
        if self.kind != Postgres {
            let (is_exact, stderr) = restore(&deployment, mistake_during);
            assert!(is_exact || is_flagged(&stderr), "{stderr}");
            let (is_exact, stderr) = restore(&deployment, mistake_after);
            assert!(is_exact || after != 0 && is_flagged(&stderr), "{stderr}");
        }
        let import = if after > 0 { ImportOutcome::RefusedAsFuture } else { ImportOutcome::Stored };
        assert_eq!(deployment.audit(), import);
    }

    /// Waits until the store clock has the expected error, and checks the TTLs and the reports.
    fn check_clock(self, deployment: &ShiftedDeployment, store_error: i64, system_error: i64) {
        let ttl_after = |option: String| {
            // The key `later` may have a timestamp from a wrong clock, which must not affect others.
            let replies = deployment.query(&format!("GET later; SET probe 1 {option}; TTL probe"));
            replies.rsplit(':').next().and_then(|ttl| ttl.parse::<i64>().ok()).expect("a TTL")
        };
        eventually("an absolute expiry time has the expected error", || {
            let ttl = ttl_after(format!("EXAT {}", Timestamp::now().as_second() + 86_400));
            (86_400 - ttl - store_error).abs() < SLACK
        });
        assert!((3_600 - ttl_after("EX 3600".into())).abs() < SLACK);

        let differs = store_error != system_error || self.kind == Postgres && system_error != 0;
        let status = if differs { "degraded" } else { "healthy" };
        eventually(status, || deployment.server().health("/status") == status);
        if differs && store_error > 0 {
            check_expiry_is_refused(deployment);
        }
        if differs {
            assert!(
                deployment.server().health("/storage/problem").to_string().contains("store clock")
            );
            let doctor = deployment.doctor();
            assert!(
                doctor.contains("WARNING  clock      the server's store clock differs"),
                "{doctor}"
            );
        }
    }
}

/// A time that is in the future, but not on the store clock, must not delete the key silently.
fn check_expiry_is_refused(deployment: &ShiftedDeployment) {
    let soon = Timestamp::now() + jiff::SignedDuration::from_mins(30);
    let (seconds, millis) = (soon.as_second(), soon.as_millisecond());
    deployment.query("SET kept old");
    let mut wire = RespClient::connect(deployment.server());
    for command in [
        format!("SET kept new EXAT {seconds}"),
        format!("SET kept new PXAT {millis}"),
        format!("GETEX kept EXAT {seconds}"),
        format!("EXPIREAT kept {seconds}"),
        format!("PEXPIREAT kept {millis}"),
    ] {
        assert_starts_with(
            &wire.query(&command),
            "-ERR the expiry time has already passed on the store clock",
        );
    }
    let line = format!(r#"{{"key":"kept","value":"new","expires_at":"{soon}"}}"#);
    let output = deployment.server().client(&["import", "-"], line.as_bytes());
    assert!(text(&output.stderr).contains("store clock"), "{output:?}");
    assert_eq!(wire.query("GET kept; EXPIREAT kept 1; EXISTS kept"), "old; :1; :0");
}

fn change_clock(deployment: &mut ShiftedDeployment, phase: Phase, error: i64) {
    if phase == Stopped {
        deployment.kill();
    }
    deployment.faults.shift_clock(error);
    if phase != Running {
        deployment.start();
    }
}

fn expire_lock(deployment: &ShiftedDeployment, key: &str) {
    deployment.query(&format!("SET {key} owner PX 50"));
    eventually("the lock expires", || deployment.query(&format!("EXISTS {key}")) == ":0");
    deployment.query("SET later 1");
}

/// Writes a key and deletes it again. Returns a true time at which the key existed.
fn make_mistake(deployment: &ShiftedDeployment, is_set_back: bool) -> Timestamp {
    // The store clock is corrected once per second, so it is only accurate to about that much.
    let wait = || {
        let start = Timestamp::now();
        eventually("time passes", || Timestamp::now().duration_since(start).as_millis() > 1_200);
    };
    deployment.query("SET order paid");
    wait();
    let time = Timestamp::now();
    wait();
    deployment.query("DEL order");
    if is_set_back {
        deployment.wait_for_second_snapshot();
    }
    time
}

/// Returns whether the restored store has the key of [`make_mistake`], and the command's messages.
fn restore(deployment: &ShiftedDeployment, at: Timestamp) -> (bool, String) {
    let (archive, at) = (&deployment.archive, at.to_string());
    let output = archive.restore(&at, &["--at", &at]);
    let is_exact = output.status.success() && {
        expect_exit(&run(kvstore(&["check", &archive.path(&at)]), b""), 0);
        let server = ServerProcess::start(Path::new(&archive.path(&at)), &LISTEN);
        RespClient::connect(&server).query("GET order") == "paid"
    };
    (is_exact, text(&output.stderr))
}

fn is_flagged(stderr: &str) -> bool {
    stderr.contains("clock may have been wrong") || stderr.contains("before the first snapshot")
}

/// Runs every `step`th case. The cases mostly wait, so several run at once. Each thread is named after
/// its case.
fn run_table(kind: DeploymentKind, step: usize) {
    let mut cases = Vec::new();
    for error in [AHEAD, BEHIND] {
        for starts in [BeforeFirstStart, Running, Stopped] {
            cases.extend([Running, Stopped].map(|ends| ClockCase { kind, error, starts, ends }));
        }
    }
    // A step of 3 covers both directions, with an error while running and one while stopped.
    let cases = Vec::from_iter(cases.into_iter().skip(step - 1).step_by(step));
    for cases in cases.chunks(if kind == Cluster { 2 } else { 6 }) {
        thread::scope(|scope| {
            for case in cases {
                let thread = thread::Builder::new().name(format!("{case:?}"));
                thread.spawn_scoped(scope, || case.run()).expect("a thread");
            }
        });
    }
}

#[test]
fn sample_of_the_table_holds_on_every_deployment() {
    [SingleNode, Cluster, Postgres].into_iter().for_each(|kind| run_table(kind, 3));
}

#[test]
fn table_holds_on_every_deployment() {
    [SingleNode, Cluster, Postgres].into_iter().for_each(|kind| run_table(kind, 1));
}

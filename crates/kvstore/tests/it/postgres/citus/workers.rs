//! Tests how a node handles the faults of workers, with both kinds of routing.

use std::{fs, thread};

use kvstore_testkit::{PostgresServer, http_status};
use rustix::process::{Pid, Signal, kill_process};

use super::{COORDINATOR, Deployment, WORKERS, sql};
use crate::support::{
    collections::{http, succeed, with_workers},
    resp_client::{RespClient, encode, split_command, start},
    running::{JSON, ServerProcess, eventually, expect_exit},
};

/// Each routing with the pooling modes that it supports.
const MODES: [(&str, &str); 3] =
    [(COORDINATOR, "session"), (COORDINATOR, "transaction"), (WORKERS, "session")];

/// Defines a test for each routing, which calls a function with a new deployment.
macro_rules! with_each_routing {
    ($($name:ident),* $(,)?) => {$(
        mod $name {
            #[test]
            #[ignore = "needs Citus"]
            fn through_the_coordinator() {
                super::$name(&super::Deployment::start(super::COORDINATOR));
            }

            #[test]
            #[ignore = "needs Citus"]
            fn routed_to_workers() {
                super::$name(&super::Deployment::start(super::WORKERS));
            }
        }
    )*};
}

with_each_routing!(
    stopped_worker_affects_only_its_own_keys,
    stopped_worker_fails_only_its_own_commands_of_a_pipeline,
    health_and_doctor_examine_the_workers,
);

/// Runs `work` while only commits write the WAL, and then crashes the server.
fn crash_after(server: &PostgresServer, work: impl FnOnce()) {
    let pid = sql(server, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
    let writer = Pid::from_raw(pid.parse().expect("a number")).expect("a pid");
    kill_process(writer, Signal::STOP).expect("a running WAL writer");
    work();

    server.kill().expect("a running server");
    let _ = kill_process(writer, Signal::KILL);
    server.restart().expect("a recovery");
}

fn assert_problem_is_reported(deployment: &Deployment, node: &ServerProcess, problem: &str) {
    eventually(problem, || node.health("/storage/problem").to_string().contains(problem));
    assert_eq!(node.health("/status"), "degraded");

    let report = deployment.command(&["doctor"], 1);
    assert!(report.contains(problem), "{report}");
}

#[test]
#[ignore = "needs Citus"]
fn crash_of_a_worker_loses_no_write() {
    for (routing, pooling) in MODES {
        let deployment = Deployment::start(routing);
        let keys = deployment.keys_on(0, 20);
        let node = deployment.serve(&["--database-pooling", pooling]);
        let mut wire = RespClient::connect(&node);
        for (command, expected) in [
            ("SET KEY 1 EX 900", "1"),
            ("SET KEY 2 EX 900", "2"),
            ("INCR KEY", "3"),
            ("DEL KEY", "nil"),
        ] {
            crash_after(&deployment.citus.workers[0], || {
                for key in &keys {
                    succeed(&mut wire, &command.replace("KEY", key));
                }
            });

            let lost =
                keys.iter().filter(|key| succeed(&mut wire, &format!("GET {key}")) != expected);
            assert_eq!(
                lost.count(),
                0,
                "{command} with {pooling} pooling and routing to the {routing}"
            );
        }
    }
}

fn stopped_worker_affects_only_its_own_keys(deployment: &Deployment) {
    let citus = &deployment.citus;
    let node = &deployment.serve(&[]);
    for (index, stopped) in citus.workers.iter().enumerate() {
        stopped.stop().expect("a running worker");
        assert_problem_is_reported(
            deployment,
            node,
            &format!(":{} cannot be queried", stopped.port()),
        );

        let requests = [("GET", ""), ("PUT", r#"{"value": 1}"#)].into_iter().cycle();
        let failing =
            deployment.keys_on(index, 6).into_iter().zip(requests).map(|(key, (method, body))| {
                let request = format!("{method} /kv-store/v1/kv/{key}/");
                move || assert_eq!(http_status(&node.http(&request, JSON, body)), 503)
            });
        with_workers(failing, || {
            thread::scope(|scope| {
                for key in deployment.keys_on(1 - index, 3) {
                    scope.spawn(move || use_key(node, &key));
                }
            });
        });

        stopped.restart().expect("a restart");
        eventually("the node is healthy", || node.health("/status") == "healthy");
    }
}

fn stopped_worker_fails_only_its_own_commands_of_a_pipeline(deployment: &Deployment) {
    let citus = &deployment.citus;
    let node = deployment.serve(&[]);
    let [good, bad] = [0, 1].map(|worker| deployment.keys_on(worker, 1).remove(0));
    citus.workers[1].stop().expect("a running worker");

    let mut wire = RespClient::connect(&node);
    let commands = ["SET KEY 1", "GET KEY", "INCR KEY", "TTL KEY"];
    for outer in commands.map(|command| command.replace("KEY", &good)) {
        for inner in commands.map(|command| command.replace("KEY", &bad)) {
            let pipeline = [&outer, &inner, &outer].map(|command| split_command(command));
            wire.send(&encode(&pipeline)).expect("an open connection");

            let has_failed = [(); 3].map(|()| wire.next().starts_with('-'));
            assert_eq!(has_failed, [false, true, false], "{inner} between two of {outer}");
        }
    }
}

fn use_key(node: &ServerProcess, key: &str) {
    let mut wire = RespClient::connect(node);
    let path = format!("kv/{key}/");
    for _ in 0..36 {
        http(node, "PUT", &path, r#"{"value": 1}"#);
        http(node, "PATCH", &path, r#"{"increment": 1}"#);
        http(node, "GET", &path, "");
        assert_eq!(wire.query(&format!("INCR {key}")), ":3");
    }
}

fn health_and_doctor_examine_the_workers(deployment: &Deployment) {
    let citus = &deployment.citus;
    let node = deployment.serve(&[]);
    let worker = &citus.workers[1];
    let report = deployment.command(&["doctor"], 0);
    assert!(report.contains(&format!(":{}, PostgreSQL does not sync", worker.port())), "{report}");

    for (setting, problem) in [
        ("synchronous_standby_names = 'missing'", "waits for a synchronous standby"),
        ("default_transaction_read_only = on", "is read-only"),
    ] {
        sql(worker, &format!("ALTER SYSTEM SET {setting}"));
        sql(worker, "SELECT pg_reload_conf()");
        assert_problem_is_reported(deployment, &node, &format!(":{} {problem}", worker.port()));
    }

    worker.signal(Signal::STOP).expect("a running worker");
    assert_problem_is_reported(deployment, &node, &format!(":{} cannot be queried", worker.port()));
    worker.signal(Signal::CONT).expect("a paused worker");
}

#[test]
#[ignore = "needs Citus"]
fn workers_accept_the_settings_of_writes_and_restores() {
    for (routing, pooling) in MODES {
        let (source, _dir) = start(&[]);
        http(&source, "PUT", "kv/key/", r#"{"value": 1}"#);
        let export = source.client(&["export", "--with-metadata"], b"").stdout;

        let deployment = Deployment::start(routing);
        let node = deployment.serve(&["--database-pooling", pooling]);
        expect_exit(
            &node.client(&["import", "-", "--with-metadata", "--retry-for", "1"], &export),
            0,
        );
        http(&node, "PATCH", "kv/key/", r#"{"increment": 1}"#);

        for worker in &deployment.citus.workers {
            let log = fs::read_to_string(worker.log()).expect("a log");
            assert!(!log.contains("WARNING"), "{log}");
        }
    }
}

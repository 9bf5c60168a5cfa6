//! Tests a node on a real Citus cluster. Citus is not packaged, so the developer must install it.

use std::{fs, thread};

use kvstore_testkit::{CitusCluster, PostgresOptions, PostgresServer, http_status};
use rustix::process::{Pid, Signal, kill_process};

use super::pooler::serve;
use crate::support::{
    collections::{http, succeed, with_workers},
    resp_client::{LISTEN, RespClient, encode, split_command, start},
    running::{JSON, ServerProcess, eventually, expect_exit, kvstore, run},
};

fn sql(server: &PostgresServer, text: &str) -> String {
    server.sql("postgres", text).expect(text)
}

/// Starts two workers, and distributes kvstore's table over them.
fn start_citus() -> CitusCluster {
    let options = PostgresOptions::with_settings(&[("synchronous_commit", "off")]);
    let citus = CitusCluster::start(2, &options).expect("a cluster");
    command(&citus, &["migrate", "--distribute"], 0);
    citus
}

fn command(citus: &CitusCluster, arguments: &[&str], code: i32) -> String {
    let mut command = kvstore(arguments);
    command.args(["--storage", "postgres", "--database-url", &citus.url()]);
    command.env("KVSTORE_LISTEN", "127.0.0.1:0");
    expect_exit(&run(command, b""), code)
}

fn keys_on(citus: &CitusCluster, worker: &PostgresServer, count: usize) -> Vec<String> {
    citus.keys_on(worker, count).expect("keys")
}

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

fn assert_problem_is_reported(citus: &CitusCluster, node: &ServerProcess, problem: &str) {
    eventually(problem, || node.health("/storage/problem").to_string().contains(problem));
    assert_eq!(node.health("/status"), "degraded");

    let report = command(citus, &["doctor"], 1);
    assert!(report.contains(problem), "{report}");
}

#[test]
#[ignore = "needs Citus"]
fn crash_of_a_worker_loses_no_write() {
    let citus = start_citus();
    let keys = keys_on(&citus, &citus.workers[0], 20);
    for pooling in ["session", "transaction"] {
        let node = serve(&citus.url(), &[&LISTEN[..], &["--database-pooling", pooling]].concat());
        let mut wire = RespClient::connect(&node);
        for (command, expected) in [
            ("SET KEY 1 EX 900", "1"),
            ("SET KEY 2 EX 900", "2"),
            ("INCR KEY", "3"),
            ("DEL KEY", "nil"),
        ] {
            crash_after(&citus.workers[0], || {
                for key in &keys {
                    succeed(&mut wire, &command.replace("KEY", key));
                }
            });

            let lost =
                keys.iter().filter(|key| succeed(&mut wire, &format!("GET {key}")) != expected);
            assert_eq!(lost.count(), 0, "{command} with {pooling} pooling");
        }
    }
}

#[test]
#[ignore = "needs Citus"]
fn stopped_worker_affects_only_its_own_keys() {
    let citus = start_citus();
    let node = &serve(&citus.url(), &LISTEN);
    let (first, second) = (&citus.workers[0], &citus.workers[1]);
    for (stopped, running) in [(first, second), (second, first)] {
        stopped.stop().expect("a running worker");
        assert_problem_is_reported(&citus, node, &format!(":{} cannot be queried", stopped.port()));

        let requests = [("GET", ""), ("PUT", r#"{"value": 1}"#)].into_iter().cycle();
        let failing =
            keys_on(&citus, stopped, 6).into_iter().zip(requests).map(|(key, (method, body))| {
                let request = format!("{method} /kv-store/v1/kv/{key}/");
                move || assert_eq!(http_status(&node.http(&request, JSON, body)), 503)
            });
        with_workers(failing, || {
            thread::scope(|scope| {
                for key in keys_on(&citus, running, 3) {
                    scope.spawn(move || use_key(node, &key));
                }
            });
        });

        stopped.restart().expect("a restart");
        eventually("the node is healthy", || node.health("/status") == "healthy");
    }
}

#[test]
#[ignore = "needs Citus"]
fn stopped_worker_fails_only_its_own_commands_of_a_pipeline() {
    let citus = start_citus();
    let node = serve(&citus.url(), &LISTEN);
    let [good, bad] = [0, 1].map(|worker| keys_on(&citus, &citus.workers[worker], 1).remove(0));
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

#[test]
#[ignore = "needs Citus"]
fn health_and_doctor_examine_the_workers() {
    let citus = start_citus();
    let node = serve(&citus.url(), &[]);
    let worker = &citus.workers[1];
    let report = command(&citus, &["doctor"], 0);
    assert!(report.contains(&format!(":{}, PostgreSQL does not sync", worker.port())), "{report}");

    for (setting, problem) in [
        ("synchronous_standby_names = 'missing'", "waits for a synchronous standby"),
        ("default_transaction_read_only = on", "is read-only"),
    ] {
        sql(worker, &format!("ALTER SYSTEM SET {setting}"));
        sql(worker, "SELECT pg_reload_conf()");
        assert_problem_is_reported(&citus, &node, &format!(":{} {problem}", worker.port()));
    }

    worker.signal(Signal::STOP).expect("a running worker");
    assert_problem_is_reported(&citus, &node, &format!(":{} cannot be queried", worker.port()));
    worker.signal(Signal::CONT).expect("a paused worker");
}

#[test]
#[ignore = "needs Citus"]
fn workers_accept_the_settings_of_writes_and_restores() {
    for pooling in ["session", "transaction"] {
        let (source, _dir) = start(&[]);
        http(&source, "PUT", "kv/key/", r#"{"value": 1}"#);
        let export = source.client(&["export", "--with-metadata"], b"").stdout;

        let citus = start_citus();
        let node = serve(&citus.url(), &["--database-pooling", pooling]);
        expect_exit(
            &node.client(&["import", "-", "--with-metadata", "--retry-for", "1"], &export),
            0,
        );
        http(&node, "PATCH", "kv/key/", r#"{"increment": 1}"#);

        for worker in &citus.workers {
            let log = fs::read_to_string(worker.log()).expect("a log");
            assert!(!log.contains("WARNING"), "{log}");
        }
    }
}
